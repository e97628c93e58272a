/* SPDX-License-Identifier: Apache-2.0
 * A killed rank, a hung stream or a driver error gives a named error, with no leak and no hang. */
#include "collectives.h"
#include "gpu_operation.h"

#include <semaphore.h>
#include <signal.h>
#include <sys/mman.h>

typedef enum workload { ALL_REDUCE, SEND_RECV, ALL_TO_ALL_V, WORKLOADS } workload;

/* Its buffers are in the arena. Messages go around a ring. */
typedef struct transfer {
    workload kind;
    gpu_operation collective;
    void *out, *in;
    size_t bytes;
} transfer;

static int last_rank(const gpu_rank *r) { return r->ranks - 1; }
static int previous_rank(const gpu_rank *r) { return (r->rank + r->ranks - 1) % r->ranks; }

static void prepare(gpu_rank *r, workload kind, size_t windows, transfer *t)
{
    *t = (transfer){.kind = kind, .bytes = windows * gpu_window_bytes(r) / 2};
    if (kind == SEND_RECV) {
        t->out = gpu_outgoing(r, t->bytes, r->rank);
        t->in = gpu_incoming(r, t->bytes, previous_rank(r));
        return;
    }
    gpu_case c = gpu_simple_case(HKI_ALL_TO_ALL_V, t->bytes / sizeof(int32_t), 5);
    if (kind == ALL_REDUCE) c = gpu_simple_case(HKI_ALL_REDUCE, 2 * c.count, 0);
    gpu_prepare(r, c, &t->collective);
    t->in = t->collective.recv.buffer;
    t->bytes = t->collective.recv.bytes;
}

/* Starts the operations whose request is still NULL. Stops at the first error. */
static hk_status start(gpu_rank *r, const transfer *t, hk_request *requests[2])
{
    hk_status status = HK_OK;
    if (t->kind != SEND_RECV) return gpu_start(&t->collective, r->comm, &r->options, requests);
    if (!requests[0])
        status = hk_recv(t->in, t->bytes, HK_U8, previous_rank(r), r->comm, &r->options, requests);
    if (status) return status;
    return hk_send(t->out, t->bytes, HK_U8, (r->rank + 1) % r->ranks, r->comm, &r->options,
                   &requests[1]);
}

static hk_status finish(hk_status started, hk_request *requests[2])
{
    const hk_status status = hk_wait_all(requests, 2);
    return started ? started : status;
}

/* ---- A killed rank */

static uint64_t bytes_sent(gpu_rank *r)
{
    const hk_stats_t stats = stats_of(r->comm);
    return stats.links[0].bytes_sent + stats.links[1].bytes_sent;
}

/* The victim dies once it has sent a few of its 200 windows. Should it have finished by then, the
 * others fail in a later round. */
static void lose_last_rank(gpu_rank *r)
{
    transfer t;
    hk_status status = HK_OK;
    prepare(r, *(const workload *)r->job->arg, 200, &t);
    gpu_upload(r, r->stream);
    gpu_barrier(r);
    while (!status) {
        hk_request *requests[2] = {NULL, NULL};
        status = start(r, &t, requests);
        for (int done; r->rank == last_rank(r);) {
            GPU_OK(r, hk_test(&requests[0], &done));
            if (bytes_sent(r) > 4 * gpu_window_bytes(r)) raise(SIGKILL);
        }
        status = finish(status, requests);
    }
    GPU_EXPECT(r, status, HK_PEER_LOST, "rank 2");
    gpu_destroy_broken(r);
}

static void test_killed_rank(void **state)
{
    for (workload kind = 0; kind < WORKLOADS; kind++)
        gpu_run_on_transports((gpu_job){lose_last_rank, &kind, .ranks = 3, .processes = true,
                                        .last_rank_is_killed = true,
                                        .library_delay_us = LONG_DELAY_US});
}

/* ---- A hung stream */

static void wait_on_stream(void *semaphore)
{
    while (sem_wait(semaphore))
        continue;
}

static void hang_last_rank(gpu_rank *r)
{
    hk_request *requests[2] = {NULL, NULL};
    sem_t release;
    transfer t;
    prepare(r, *(const workload *)r->job->arg, 3, &t);
    sem_init(&release, 0, 0);
    gpu_upload(r, r->stream);
    GPU_OK(r, finish(start(r, &t, requests), requests));
    if (r->rank == last_rank(r))
        GPU_CUDA(r, cuda.cuLaunchHostFunc(r->stream, wait_on_stream, &release));
    gpu_barrier(r);

    /* One rank's timeout expires, and all learn of it. */
    if (r->rank == (t.kind == ALL_TO_ALL_V ? last_rank(r) : 0)) r->options.timeout_us = 150000;
    hk_status status = finish(start(r, &t, requests), requests);
    if (!status && r->rank != last_rank(r)) status = hk_barrier(r->comm, NULL, NULL);
    GPU_EXPECT(r, status, HK_TIMEOUT, "rank 2");
    if (r->options.timeout_us && r->rank == last_rank(r))
        GPU_EXPECT(r, status, HK_TIMEOUT, "CUDA stream");
    gpu_destroy_broken(r);
    r->may_leak_driver_objects = !gpu_is_mock(); /* its unpinning may wait for the stream */
    sem_post(&release);
    gpu_free_all(r);
}

/* Rank 1 has a managed and a host buffer. The wait for its stream must end with job->arg. */
static void hang_before_managed_buffer(gpu_rank *r)
{
    const hk_status wanted = *(const hk_status *)r->job->arg;
    CUdeviceptr managed;
    hk_request *request;
    sem_t release;
    int host = 0;
    sem_init(&release, 0, 0);
    GPU_CUDA(r, cuda.cuMemAllocManaged(&managed, sizeof host, CU_MEM_ATTACH_GLOBAL));
    GPU_CUDA(r, cuda.cuLaunchHostFunc(r->stream, wait_on_stream, &release));
    if (r->rank && wanted == HK_TIMEOUT) r->options.timeout_us = 150000;
    for (int turn = 0; turn < r->ranks; turn++) {
        if (turn == r->rank)
            GPU_OK(r, hk_all_reduce(r->rank ? gpu_pointer(managed) : &host, &host, 1, HK_I32,
                                    HK_SUM, r->comm, &r->options, &request));
        gpu_barrier(r);
    }
    if (r->rank && wanted == HK_ABORTED) hk_comm_abort(r->comm);
    GPU_EXPECT(r, hk_wait(&request), wanted, r->options.timeout_us ? "CUDA stream" : "rank 1");
    gpu_destroy_broken(r);
    sem_post(&release);
    gpu_free_all(r);
}

/* The copies never start, so hocket must give up its pool rather than wait for them. */
static void time_out_in_copy(gpu_rank *r)
{
    hk_request *requests[2] = {NULL, NULL};
    transfer t;
    prepare(r, ALL_REDUCE, 3, &t);
    r->options.timeout_us = 50000;
    GPU_EXPECT(r, finish(start(r, &t, requests), requests), HK_TIMEOUT, "GPU");
    gpu_destroy_broken(r);
    r->may_leak_driver_objects = true;
}

static void test_hung_stream(void **state)
{
    const hk_status ends[] = {HK_TIMEOUT, HK_ABORTED};
    for (int i = 0; i < 2; i++)
        gpu_run((gpu_job){hang_before_managed_buffer, &ends[i], .ranks = 2, .processes = true});
    for (workload kind = 0; kind < WORKLOADS; kind++) {
        const gpu_job job = {hang_last_rank, &kind, .ranks = 3, .processes = true};
        if (gpu_all_combinations())
            gpu_run_on_transports(job);
        else
            gpu_run(job);
    }
    if (gpu_is_mock() && gpu_all_combinations())
        gpu_run((gpu_job){time_out_in_copy, .ranks = 2, .library_delay_us = 1000000000});
}

/* ---- Buffers of a failed operation */

typedef struct abort_point {
    workload kind;
    bool to_device; /* the direction of the copy that is in flight */
} abort_point;

static uint64_t bytes_queued(const abort_point *point)
{
    const mock_cuda_counters counters = cuda.mock_cuda_read_counters();
    return point->to_device ? counters.bytes_to_device : counters.bytes_to_host;
}

/* The mock also reports a copy that is still queued when the pool is unpinned. */
static void abort_with_copies_in_flight(gpu_rank *r)
{
    enum { MARK = 0x5a };
    const abort_point *point = r->job->arg;
    hk_request *requests[2] = {NULL, NULL};
    transfer t;
    prepare(r, point->kind, 40, &t);
    const hk_status started = start(r, &t, requests);
    if (r->rank == 0) {
        while (!bytes_queued(point))
            usleep(200);
        GPU_OK(r, hk_comm_abort(r->comm));
    }
    GPU_EXPECT(r, finish(started, requests), HK_ABORTED, NULL);
    memset(cuda.mock_cuda_backing(t.in), MARK, t.bytes);
    memset(gpu_expected(r, t.in), MARK, t.bytes);
    gpu_destroy_broken(r);
    GPU_CUDA(r, cuda.cuCtxSynchronize());
    gpu_verify_range(r, t.in, t.bytes);
}

static void test_no_copies_after_failure(void **state)
{
    GPU_NEEDS_MOCK("delaying hocket's streams");
    for (int i = 0; i < 2 * WORKLOADS; i++)
        gpu_run((gpu_job){abort_with_copies_in_flight, &(abort_point){i / 2, i % 2}, .ranks = 2,
                          .processes = true, .library_delay_us = 8 * (uint64_t)LONG_DELAY_US});
}

/* ---- A driver error at each call in turn */

#define ERROR CUDA_ERROR_ECC_UNCORRECTABLE
#define ERROR_NAME "CUDA_ERROR_ECC_UNCORRECTABLE"

typedef struct driver_function {
    const char *name;
    bool polled;   /* the number of calls depends on timing */
    bool releases; /* what it fails to release may leak, and the error may go unreported */
    bool pins;     /* after its error the pool may stay unpinned, with only a warning */
} driver_function;

/* All that hocket calls, except cuGetErrorName. */
static const driver_function functions[] = {
    {.name = "cuPointerGetAttributes"},
    {.name = "cuDeviceGet"},
    {.name = "cuDevicePrimaryCtxRetain"},
    {.name = "cuStreamCreateWithPriority"},
    {.name = "cuMemHostRegister", .pins = true},
    {.name = "cuStreamIsCapturing"},
    {.name = "cuEventCreate"},
    {.name = "cuEventRecord"},
    {.name = "cuMemcpyDtoHAsync"},
    {.name = "cuMemcpyHtoDAsync"},
    {.name = "cuEventQuery", .polled = true},
    {.name = "cuCtxPushCurrent", .polled = true, .releases = true, .pins = true},
    {.name = "cuCtxPopCurrent", .polled = true, .releases = true},
    {.name = "cuThreadExchangeStreamCaptureMode", .polled = true, .releases = true, .pins = true},
    {.name = "cuEventDestroy", .releases = true},
    {.name = "cuStreamDestroy", .releases = true},
    {.name = "cuMemHostUnregister", .releases = true},
    {.name = "cuDevicePrimaryCtxRelease", .releases = true},
};

/* In shared memory. */
typedef struct trial {
    workload kind;
    const driver_function *function;
    uint64_t call;
    bool persistent;
    bool injected;         /* out: there were that many calls */
    bool refused;          /* out: the call returned HK_SYSTEM */
    hk_status statuses[2]; /* out: of each rank */
} trial;

/* Returns the status of the transfer. After HK_SYSTEM, repeats the call with a working driver. */
static hk_status run_with_error(gpu_rank *r, trial *shared, const transfer *t)
{
    hk_request *requests[2] = {NULL, NULL};
    cuda.mock_cuda_fail_function(shared->function->name, shared->call, ERROR, shared->persistent);
    hk_status status = start(r, t, requests);
    if (status == HK_SYSTEM) {
        GPU_EXPECT(r, status, HK_SYSTEM, ERROR_NAME);
        shared->refused = shared->injected = true;
        /* A receive that has started must end first, since its copies may have been canceled. */
        if (shared->persistent && requests[0]) {
            status = hk_wait(&requests[0]);
            cuda.mock_cuda_fail(0, ERROR, false);
            return status ? status
                          : hk_send(t->out, t->bytes, HK_U8, 0, r->comm, &r->options, NULL);
        }
        cuda.mock_cuda_fail(0, ERROR, false);
        status = start(r, t, requests);
    }
    return finish(status, requests);
}

static void fail_on_last_rank(gpu_rank *r)
{
    trial *shared = (trial *)r->job->arg;
    const bool victim = r->rank == last_rank(r);
    hk_request *requests[2] = {NULL, NULL};
    CUcontext context;
    transfer t;
    GPU_CUDA(r, cuda.cuCtxGetCurrent(&context));
    prepare(r, shared->kind, shared->kind == ALL_REDUCE ? 8 : 5, &t);
    snprintf(r->context, sizeof r->context, "workload %d, call %d of %s fails%s", shared->kind,
             (int)shared->call, shared->function->name,
             shared->persistent ? ", and all later" : "");
    gpu_upload(r, r->stream);
    GPU_CUDA(r, cuda.cuStreamSynchronize(r->stream));
    hk_status status = victim ? run_with_error(r, shared, &t)
                              : finish(start(r, &t, requests), requests);
    if (!status) gpu_verify_range(r, r->device, r->used);
    if (!status) status = hk_barrier(r->comm, NULL, NULL);
    shared->statuses[r->rank] = status;
    if (status) {
        GPU_EXPECT(r, status, HK_PEER_LOST, ERROR_NAME);
        GPU_EXPECT(r, status, HK_PEER_LOST, "rank 1");
        gpu_destroy_broken(r);
    } else {
        GPU_OK(r, hk_comm_destroy(r->comm));
        r->comm = NULL;
    }
    if (!victim) return;
    shared->injected |= cuda.mock_cuda_failed_function() != NULL;
    r->may_stay_unpinned = shared->injected && (shared->persistent || shared->function->pins);
    r->may_leak_driver_objects = shared->injected &&
                                 (shared->persistent || shared->function->releases);
    cuda.mock_cuda_fail(0, ERROR, false);
    GPU_CUDA(r, cuda.cuCtxSetCurrent(context)); /* cuCtxPopCurrent may have failed */
}

/* Returns false if the workload makes fewer calls. */
static bool run_trial(trial *shared, trial t)
{
    *shared = t;
    gpu_run((gpu_job){fail_on_last_rank, shared, .ranks = 2, .processes = true,
                      .arena_bytes = 1 << 17, .stream_ordered_arena = true});
    assert_int_equal(shared->statuses[0], shared->statuses[1]);
    /* The first queries are about the two count arrays, which the CPU can read anyway. */
    const bool harmless = t.kind == ALL_TO_ALL_V && t.function == functions && t.call <= 2;
    const bool only_unpinned = t.function->pins && !t.function->releases && !t.persistent;
    if (!shared->injected || harmless || only_unpinned)
        assert_true(shared->statuses[0] == HK_OK && !shared->refused);
    else if (!t.function->releases && !shared->refused && !shared->statuses[0])
        fail_msg("workload %d: call %d of %s failed unreported", t.kind, (int)t.call,
                 t.function->name);
    return shared->injected;
}

static void fail_each_call(workload kind, bool persistent)
{
    const bool all = gpu_all_combinations();
    trial *shared = map_shared(sizeof *shared);
    for (const driver_function *f = functions; f < functions + HKI_COUNT(functions); f++) {
        /* Polling makes any number of calls: take each of the first ones, then ever fewer. */
        const uint64_t each_until = !all ? 1 : f->polled ? 32 : UINT64_MAX;
        const uint64_t limit = all ? 500 : INSTRUMENTED ? 2 : 20;
        uint64_t call = 1;
        while (call < limit && run_trial(shared, (trial){kind, f, call, .persistent = persistent}))
            call = call < each_until ? call + 1 : all ? call * 2 : call * 4;
        if (call == 1) fail_msg("hocket did not call %s", f->name);
    }
    munmap(shared, sizeof *shared);
}

static void test_one_driver_error(void **state)
{
    GPU_NEEDS_MOCK("fault injection");
    for (workload kind = 0; kind < (gpu_all_combinations() ? WORKLOADS : ALL_TO_ALL_V); kind++)
        fail_each_call(kind, false);
}

/* As after a kernel's illegal access, which leaves the context unusable. */
static void test_persistent_driver_error(void **state)
{
    GPU_NEEDS_MOCK("fault injection");
    for (workload kind = 0; kind < (gpu_all_combinations() ? ALL_TO_ALL_V : SEND_RECV); kind++)
        fail_each_call(kind, true);
}

/* ---- A failed kernel */

/* The victim lives on, and its first call after the assertion fails in job->arg. */
static void lose_gpu(gpu_rank *r)
{
    hk_request *requests[2] = {NULL, NULL};
    transfer t;
    prepare(r, ALL_REDUCE, 3, &t);
    GPU_OK(r, finish(start(r, &t, requests), requests));
    gpu_barrier(r);
    if (r->rank) cuda.mock_cuda_fail_function(r->job->arg, 1, CUDA_ERROR_ASSERT, true);
    const hk_status status = finish(start(r, &t, requests), requests);
    GPU_EXPECT(r, status, r->rank ? HK_SYSTEM : HK_PEER_LOST, "CUDA_ERROR_ASSERT");
    GPU_EXPECT(r, status, status, "rank 1");
    gpu_barrier(r);
    gpu_destroy_broken(r);
    r->may_leak_driver_objects = r->rank;
    cuda.mock_cuda_fail(0, ERROR, false);
}

static void test_device_side_assert(void **state)
{
    static const char *const first[] = {"cuPointerGetAttributes", "cuEventRecord"};
    GPU_NEEDS_MOCK("fault injection");
    for (size_t i = 0; i < HKI_COUNT(first); i++)
        gpu_run((gpu_job){lose_gpu, first[i], .ranks = 2, .processes = true,
                          .config.timeout_us = 10000000});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_killed_rank),
        cmocka_unit_test(test_hung_stream),
        cmocka_unit_test(test_no_copies_after_failure),
        cmocka_unit_test(test_one_driver_error),
        cmocka_unit_test(test_persistent_driver_error),
        cmocka_unit_test(test_device_side_assert),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
