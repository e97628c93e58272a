/* SPDX-License-Identifier: Apache-2.0
 * The pool's life on drivers that block in pinning, refuse it, or are late with their copies. */
#include "gpu_operation.h"

enum { COUNT = 3000, TIMEOUT_US = 100000 };

static void reduce(gpu_rank *r) { gpu_run_case(r, gpu_simple_case(HKI_ALL_REDUCE, COUNT, 0)); }

static void time_out(gpu_rank *r)
{
    hk_options options = r->options;
    options.timeout_us = TIMEOUT_US;
    GPU_EXPECT(r,
               hk_all_reduce(r->device, r->device, COUNT, HK_U8, HK_SUM, r->comm, &options, NULL),
               HK_TIMEOUT, NULL);
}

/* The new communicator must get other memory than the pool that the driver still knows. */
static void reduce_on_new_communicator(gpu_rank *r)
{
    GPU_CUDA(r, cuda.cuCtxSynchronize());
    GPU_OK(r, hk_comm_create_env(&r->comm, NULL));
    reduce(r);
    r->may_leak_driver_objects = true;
}

/* The driver blocks rank 0 in pinning, and rank 1 in unpinning. */
static void destroy_on_hung_gpu(gpu_rank *r)
{
    GPU_OK(r, r->rank ? hk_send(r->device, 1, HK_U8, 0, r->comm, NULL, NULL)
                      : hk_recv(r->expected, 1, HK_U8, 1, r->comm, NULL, NULL));
    gpu_barrier(r);
    GPU_CUDA(r, cuda.mock_cuda_hang(r->stream));
    time_out(r);
    GPU_CHECK(r, !hk_comm_gpu_busy(r->comm));
    gpu_destroy_broken(r);
    GPU_CUDA(r, cuda.mock_cuda_release(r->stream));
    reduce_on_new_communicator(r);
}

static void test_driver_waits_for_hung_gpu(void **state)
{
    GPU_NEEDS_MOCK("a driver that blocks");
    gpu_run((gpu_job){destroy_on_hung_gpu, .ranks = 2, .processes = true,
                      .profile = "registration_waits"});
}

static void reduce_unpinned(gpu_rank *r)
{
    reduce(r);
    GPU_CHECK(r, cuda.mock_cuda_read_counters().pageable_copies > 0);
}

static void test_driver_cannot_pin(void **state)
{
    GPU_NEEDS_MOCK("a driver that cannot pin");
    gpu_run((gpu_job){reduce_unpinned, .ranks = 2, .profile = "no_registration"});
}

/* Rank 0 destroys its communicator before its copy runs, and rank 1 after. */
static void abort_before_copy(gpu_rank *r)
{
    hk_request *request;
    cuda.mock_cuda_hold_copies(true);
    GPU_OK(r, hk_all_reduce(r->device, r->device, COUNT, HK_U8, HK_SUM, r->comm, NULL, &request));
    while (!cuda.mock_cuda_read_counters().bytes_to_host)
        usleep(200);
    gpu_barrier(r);
    hk_comm_abort(r->comm);
    GPU_EXPECT(r, hk_wait(&request), HK_ABORTED, NULL);
    GPU_CHECK(r, hk_comm_gpu_busy(r->comm));
    if (r->rank == 0) gpu_destroy_broken(r);
    cuda.mock_cuda_hold_copies(false);
    if (r->rank == 1) {
        GPU_CUDA(r, cuda.cuCtxSynchronize());
        GPU_CHECK(r, !hk_comm_gpu_busy(r->comm));
        gpu_destroy_broken(r);
    }
    reduce_on_new_communicator(r);
    r->may_leak_driver_objects = r->rank == 0;
}

static void test_copy_outlives_communicator(void **state)
{
    GPU_NEEDS_MOCK("delaying hocket's streams");
    gpu_run((gpu_job){abort_before_copy, .ranks = 2, .processes = true});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_driver_waits_for_hung_gpu),
        cmocka_unit_test(test_driver_cannot_pin),
        cmocka_unit_test(test_copy_outlives_communicator),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
