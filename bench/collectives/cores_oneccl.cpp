// SPDX-License-Identifier: Apache-2.0
// One rank of bench/collectives/cores on oneCCL, with the calls and the protocol of cores_job.py.
//
// usage: cores_oneccl FIFO MIB CALL...
// Rank 0 sends its bootstrap address through FIFO.

#include <chrono>
#include <cstdlib>
#include <fstream>
#include <functional>
#include <iostream>
#include <map>
#include <oneapi/ccl.hpp>
#include <pthread.h>
#include <string>
#include <vector>

// SCHED_DEADLINE refuses pinned threads, but oneCCL aborts unless each worker has exactly one CPU.
// These two overrides leave the workers unpinned, and report the CPU of CCL_WORKER_AFFINITY.
int pthread_attr_setaffinity_np(pthread_attr_t *, size_t, const cpu_set_t *) noexcept { return 0; }

int pthread_getaffinity_np(pthread_t, size_t size, cpu_set_t *cpus) noexcept
{
    CPU_ZERO_S(size, cpus);
    CPU_SET_S(0, size, cpus);
    return 0;
}

static ccl::communicator bootstrap(int rank, const char *fifo)
{
    ccl::init();
    ccl::kvs::address_type address;
    if (rank) {
        std::ifstream(fifo).read(address.data(), address.size());
        return ccl::create_communicator(2, rank, ccl::create_kvs(address));
    }
    auto store = ccl::create_main_kvs();
    address = store->get_address();
    std::ofstream(fifo).write(address.data(), address.size());
    return ccl::create_communicator(2, rank, store);
}

int main(int argc, char **argv)
{
    std::ostream results(std::cout.rdbuf(std::cerr.rdbuf())); // oneCCL logs to std::cout
    const int rank = std::stoi(std::getenv("RANK"));
    const auto comm = bootstrap(rank, argv[1]);
    const auto sum = ccl::reduction::sum;
    const size_t n = std::stoul(argv[2]) << 18, half = n / 2;
    std::vector<float> data(2 * n, 1);
    float *x = data.data(), *y = x + n;
    std::vector<size_t> splits(2, half + 64);
    splits[rank] = half - 64;

    const auto four_buckets = [&] {
        std::vector<ccl::event> events;
        for (float *bucket = x; bucket < x + n; bucket += n / 4)
            events.push_back(ccl::allreduce(bucket, bucket, n / 4, sum, comm));
        for (auto &event : events)
            event.wait();
    };
    const std::map<std::string, std::function<void()>> calls = {
        {"all_reduce", [&] { ccl::allreduce(x, x, n, sum, comm).wait(); }},
        {"four_buckets", four_buckets},
        {"all_gather",
         [&] {
             ccl::allgatherv(y, half, x, {half, half}, comm).wait();
         }},
        {"reduce_scatter", [&] { ccl::reduce_scatter(x, y, half, sum, comm).wait(); }},
        {"broadcast", [&] { ccl::broadcast(x, n, 0, comm).wait(); }},
        {"reduce", [&] { ccl::reduce(x, x, n, sum, 0, comm).wait(); }},
        {"all_to_all", [&] { ccl::alltoall(x, y, half, comm).wait(); }},
        {"all_to_all_v", [&] { ccl::alltoallv(x, splits, y, splits, comm).wait(); }},
    };
    for (int round = 0; round < 4; round++)
        for (int i = 3; i < argc; i++)
            calls.at(argv[i])();

    for (std::chrono::duration<double, std::milli> mean{};;) {
        char line[64] = "";
        if (rank == 0) {
            results << mean.count() << std::endl;
            std::cin.getline(line, sizeof line);
        }
        ccl::broadcast(line, sizeof line, ccl::datatype::int8, 0, comm).wait();
        ccl::barrier(comm).wait();
        if (!line[0]) std::_Exit(0);
        char *space;
        const long count = std::strtol(line, &space, 10);
        const auto begin = std::chrono::steady_clock::now();
        for (long i = 0; i < count; i++)
            calls.at(space + 1)();
        ccl::barrier(comm).wait();
        mean = (std::chrono::steady_clock::now() - begin) / count;
    }
}
