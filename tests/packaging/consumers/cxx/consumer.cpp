// SPDX-License-Identifier: Apache-2.0
// Each rank owns a vector, and all ranks gather all of them. The communicator is freed when its
// owner goes out of scope.
#include <hocket/hocket.h>

#include <iostream>
#include <memory>
#include <numeric>
#include <vector>

struct destroy {
    void operator()(hk_comm *comm) const { hk_comm_destroy(comm); }
};

static int failed(const char *what, const hk_comm *comm)
{
    std::cerr << what << ": " << hk_last_error(comm) << '\n';
    return 3;
}

int main()
{
    hk_comm *made = nullptr;
    hk_config config = HK_CONFIG_INIT;
    config.timeout_us = 20000000;
    if (hk_comm_create_env(&made, &config) != HK_OK) return failed("no communicator", nullptr);
    const std::unique_ptr<hk_comm, destroy> comm(made);
    const int rank = hk_comm_rank(comm.get()), ranks = hk_comm_ranks(comm.get());

    std::vector<int> mine(10), all(10 * static_cast<std::size_t>(ranks)), want(all.size());
    std::iota(mine.begin(), mine.end(), 10 * rank);
    std::iota(want.begin(), want.end(), 0);
    hk_request *request = nullptr;
    hk_status status = hk_all_gather(mine.data(), all.data(), mine.size(), HK_I32, comm.get(),
                                     nullptr, &request);
    if (status == HK_OK) status = hk_wait(&request);
    if (status != HK_OK) return failed(hk_status_name(status), comm.get());
    if (rank == 0 || all != want)
        std::cout << "C++ consumer: rank " << rank << (all == want ? ", right" : ", wrong")
                  << std::endl;
    return all == want ? 0 : 1;
}
