/* SPDX-License-Identifier: Apache-2.0
 * Unfinished operations on device memory: requests, groups, callbacks, events and their order. */
#include "gpu_operation.h"

#include <stdatomic.h>

enum { COUNT = 5000 }; /* several windows */

static void run_everywhere(gpu_job job)
{
    gpu_run_on_transports(job);
    job.processes = true;
    gpu_run_with_late_streams(job, LONG_DELAY_US / 5);
}

static void prepare_all(gpu_rank *r, gpu_operation *operations, int salt)
{
    for (int i = 0; i < HKI_DATA_COLLECTIVES; i++)
        gpu_prepare(r, gpu_simple_case(hki_collectives[i], i % 3 ? COUNT : 3, salt + i),
                    &operations[i]);
    gpu_upload(r, r->stream);
}

/* Collectives on host memory and barriers run between them. */
static void wait_in_reverse(gpu_rank *r)
{
    gpu_operation operations[HKI_DATA_COLLECTIVES];
    hk_request *requests[HKI_DATA_COLLECTIVES], *host_requests[HKI_DATA_COLLECTIVES];
    int host[HKI_DATA_COLLECTIVES];
    prepare_all(r, operations, 0);
    for (int i = 0; i < HKI_DATA_COLLECTIVES; i++) {
        host[i] = i;
        GPU_OK(r, gpu_start(&operations[i], r->comm, &r->options, &requests[i]));
        GPU_OK(r, hk_all_reduce(&host[i], &host[i], 1, HK_I32, HK_SUM, r->comm, NULL,
                                &host_requests[i]));
        if (i == 5) GPU_OK(r, hk_barrier(r->comm, NULL, NULL));
    }
    for (int i = HKI_DATA_COLLECTIVES - 1; i >= 0; i--) {
        GPU_OK(r, hk_wait(&requests[i]));
        gpu_verify_range(r, operations[i].recv.buffer, operations[i].recv.bytes);
        GPU_OK(r, hk_wait(&host_requests[i]));
        GPU_CHECK(r, host[i] == i * r->ranks);
    }
    gpu_verify(r);
}

static void test_many_requests(void **state)
{
    run_everywhere((gpu_job){wait_in_reverse, .ranks = 3});
}

static void run_groups(gpu_rank *r)
{
    gpu_operation operations[HKI_DATA_COLLECTIVES];
    for (int blocking = 0; blocking < 2; blocking++) {
        hk_request *request = NULL;
        void *out = gpu_outgoing(r, COUNT, r->rank), *in = gpu_incoming(r, COUNT, r->rank ^ 1);
        prepare_all(r, operations, blocking);
        GPU_OK(r, hk_group_start(r->comm));
        GPU_OK(r, hk_recv(in, COUNT, HK_U8, r->rank ^ 1, r->comm, &r->options, NULL));
        for (int i = 0; i < HKI_DATA_COLLECTIVES; i++)
            GPU_OK(r, gpu_start(&operations[i], r->comm, &r->options, NULL));
        GPU_OK(r, hk_send(out, COUNT, HK_U8, r->rank ^ 1, r->comm, &r->options, NULL));
        GPU_OK(r, hk_group_end(r->comm, blocking ? NULL : &request));
        for (int done = 0; !done; sched_yield())
            GPU_OK(r, hk_test(&request, &done));
        gpu_verify(r);
    }
}

static void test_groups(void **state) { run_everywhere((gpu_job){run_groups, .ranks = 2}); }

/* ---- Completion without a wait. The progress thread has no CUDA context of its own. */

typedef struct completion {
    gpu_rank *rank;
    const gpu_operation *operation;
    atomic_int calls;
} completion;

static void on_done(void *arg, hk_status status)
{
    completion *c = arg;
    GPU_OK(c->rank, status);
    if (gpu_is_mock()) /* on a GPU, reading would need a context */
        gpu_verify_range(c->rank, c->operation->recv.buffer, c->operation->recv.bytes);
    c->calls++;
}

static void complete_without_wait(gpu_rank *r)
{
    gpu_operation o;
    hk_request *request;
    hk_event *event;
    completion c = {r, &o, 0};
    hk_options options = r->options;
    options.done = on_done;
    options.done_arg = &c;
    gpu_prepare(r, gpu_simple_case(HKI_ALL_REDUCE, COUNT, 0), &o);
    gpu_upload(r, r->stream);
    GPU_OK(r, gpu_start(&o, r->comm, &options, &request));
    hk_request_free(&request);
    while (!c.calls)
        usleep(200);
    gpu_verify(r);

    gpu_prepare(r, gpu_simple_case(HKI_ALL_TO_ALL, COUNT, 1), &o);
    gpu_upload(r, r->stream);
    GPU_OK(r, gpu_start(&o, r->comm, &r->options, &request));
    GPU_OK(r, hk_request_event(request, &event));
    GPU_OK(r, hk_event_wait(event, UINT64_MAX));
    gpu_verify(r);
    hk_event_destroy(event);
    GPU_OK(r, hk_wait(&request));

    gpu_prepare(r, gpu_simple_case(HKI_REDUCE_SCATTER, COUNT, 2), &o);
    gpu_upload(r, r->stream);
    GPU_OK(r, gpu_start(&o, r->comm, &r->options, &request));
    hk_request_free(&request);
    GPU_OK(r, hk_comm_destroy(r->comm));
    r->comm = NULL;
    gpu_verify(r);
    GPU_CHECK(r, c.calls == 1);
}

static void test_callbacks_events_and_freed_requests(void **state)
{
    run_everywhere((gpu_job){complete_without_wait, .ranks = 3});
}

/* Each operation reads what the one before it writes, and none is waited for until the end. */
static void chain_through_buffers(gpu_rank *r)
{
    const hk_options *options = &r->options;
    const size_t bytes = COUNT * sizeof(int32_t);
    const int peer = r->rank ^ 1;
    gpu_operation first;
    hk_request *requests[6];
    gpu_prepare(r, gpu_simple_case(HKI_ALL_REDUCE, COUNT, 0), &first);
    int32_t *x = (int32_t *)first.recv.buffer, *y = gpu_allocate(r, bytes, 0);
    int32_t *z = gpu_allocate(r, bytes, 0);
    int32_t *expected_x = gpu_expected(r, x), *expected_y = gpu_expected(r, y);
    for (size_t i = 0; i < COUNT; i++) {
        expected_x[i] *= i < COUNT / 2 ? 1 : r->ranks;
        expected_y[i] = expected_x[i] * r->ranks;
    }
    memcpy(gpu_expected(r, z), expected_y, bytes);
    gpu_upload(r, r->stream);
    GPU_OK(r, gpu_start(&first, r->comm, options, &requests[0]));
    GPU_OK(r, hk_all_reduce(x + COUNT / 2, x + COUNT / 2, COUNT / 2, HK_I32, HK_SUM, r->comm,
                            options, &requests[1]));
    GPU_OK(r, hk_send(x, COUNT, HK_I32, peer, r->comm, options, &requests[2]));
    GPU_OK(r, hk_recv(y, COUNT, HK_I32, peer, r->comm, options, &requests[3]));
    GPU_OK(r, hk_all_reduce(y, y, COUNT, HK_I32, HK_SUM, r->comm, options, &requests[4]));
    GPU_OK(r, hk_broadcast(y, z, COUNT, HK_I32, 1, r->comm, options, &requests[5]));
    GPU_OK(r, hk_wait_all(requests, 6));
    gpu_verify(r);
}

static void test_overlapping_buffers(void **state)
{
    run_everywhere((gpu_job){chain_through_buffers, .ranks = 2});
}

/* The ranks start the two communicators' operations in different orders. */
static void use_two_communicators(gpu_rank *r)
{
    hk_comm *comms[2] = {r->comm};
    gpu_operation operations[2];
    hk_request *requests[2];
    GPU_OK(r, hk_comm_dup(r->comm, &comms[1]));
    gpu_prepare(r, gpu_simple_case(HKI_ALL_REDUCE, 4 * COUNT, 0), &operations[0]);
    gpu_prepare(r, gpu_simple_case(HKI_ALL_GATHER, COUNT, 1), &operations[1]);
    gpu_upload(r, r->stream);
    for (int turn = 0; turn < 2; turn++) {
        const int i = (turn + r->rank) % 2;
        GPU_OK(r, gpu_start(&operations[i], comms[i], &r->options, &requests[i]));
    }
    GPU_OK(r, hk_wait_all(requests, 2));
    gpu_verify(r);
    GPU_OK(r, hk_comm_destroy(comms[1]));
    gpu_run_case(r, gpu_simple_case(HKI_BROADCAST, COUNT, 2));
}

static void test_two_communicators(void **state)
{
    run_everywhere((gpu_job){use_two_communicators, .ranks = 3, .communicators = 2});
}

static void pin_at_first_use(gpu_rank *r)
{
    int host = 1;
    const mock_cuda_counters start = cuda.mock_cuda_read_counters();
    GPU_OK(r, hk_all_reduce(&host, &host, 1, HK_I32, HK_SUM, r->comm, &r->options, NULL));
    const mock_cuda_counters after_host_call = cuda.mock_cuda_read_counters();
    GPU_CHECK(r, after_host_call.pinned_bytes == start.pinned_bytes);
    GPU_CHECK(r, after_host_call.streams == start.streams);

    gpu_run_case(r, gpu_simple_case(HKI_ALL_REDUCE, 4 * COUNT, 0));
    const mock_cuda_counters after_first = cuda.mock_cuda_read_counters();
    GPU_CHECK(r, after_first.pinned_bytes > start.pinned_bytes);
    GPU_CHECK(r, after_first.bytes_to_host == sizeof(int32_t) * 4 * COUNT); /* each byte once */
    for (int i = 0; i < 20; i++)
        gpu_run_case(r, gpu_simple_case(HKI_ALL_REDUCE, 4 * COUNT, i));
    const mock_cuda_counters end = cuda.mock_cuda_read_counters();
    GPU_CHECK(r, end.streams == after_first.streams && end.events < after_first.events + 20);
}

static void test_resources(void **state)
{
    GPU_NEEDS_MOCK("counting the driver's objects");
    gpu_run((gpu_job){pin_at_first_use, .ranks = 2, .processes = true, .transport = "auto"});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_many_requests),
        cmocka_unit_test(test_groups),
        cmocka_unit_test(test_callbacks_events_and_freed_requests),
        cmocka_unit_test(test_overlapping_buffers),
        cmocka_unit_test(test_two_communicators),
        cmocka_unit_test(test_resources),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
