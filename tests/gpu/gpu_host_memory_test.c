/* SPDX-License-Identifier: Apache-2.0
 * Calls on managed and pinned memory follow their stream, although the CPU accesses it directly. */
#include "gpu_job.h"

#include <hocket/train.h>

enum { BYTES = 4096 };
typedef enum memory_kind { MANAGED, ALLOCATED, REGISTERED, KINDS } memory_kind;
typedef enum call_kind { REDUCE, REDUCE_AGAIN, BROADCAST, SEND, RECEIVE, GROUP, CALLS } call_kind;

static uint8_t *allocate(gpu_rank *r, memory_kind kind)
{
    CUdeviceptr managed;
    void *at = NULL;
    if (kind == MANAGED) {
        GPU_CUDA(r, cuda.cuMemAllocManaged(&managed, BYTES, CU_MEM_ATTACH_GLOBAL));
        at = gpu_pointer(managed);
    } else if (kind == ALLOCATED) {
        GPU_CUDA(r, cuda.cuMemAllocHost(&at, BYTES));
    } else {
        at = aligned_alloc(BYTES, BYTES);
        GPU_CUDA(r, cuda.cuMemHostRegister(at, BYTES, 0));
    }
    return memset(at, 0, BYTES);
}

static void release(gpu_rank *r, memory_kind kind, void *at)
{
    GPU_CUDA(r, kind == MANAGED     ? cuda.cuMemFree((uintptr_t)at)
                : kind == ALLOCATED ? cuda.cuMemFreeHost(at)
                                    : cuda.cuMemHostUnregister(at));
    if (kind == REGISTERED) free(at);
}

/* Queues a late copy that sets all bytes. */
static void fill_late(gpu_rank *r, memory_kind kind, void *at, uint8_t value, CUstream stream)
{
    gpu_delay(r, stream);
    const uintptr_t filled = (uintptr_t)(kind == MANAGED ? at : r->device);
    GPU_CUDA(r, cuda.cuMemsetD8Async(filled, value, BYTES, stream));
    if (kind != MANAGED) GPU_CUDA(r, cuda.cuMemcpyDtoHAsync(at, filled, BYTES, stream));
}

/* Rank 0's buffer holds `value`, and rank 1's holds 1. Returns what `x` must hold afterwards. */
static int call(gpu_rank *r, call_kind kind, uint8_t *x, uint8_t value, const hk_options *o)
{
    uint8_t other[BYTES];
    if (kind == BROADCAST) {
        GPU_OK(r, hk_broadcast(x, x, BYTES, HK_U8, 0, r->comm, o, NULL));
        return value;
    }
    if (kind == SEND || kind == RECEIVE) {
        GPU_OK(r, r->rank == (kind == RECEIVE)
                      ? hk_send(x, BYTES, HK_U8, !r->rank, r->comm, o, NULL)
                      : hk_recv(x, BYTES, HK_U8, !r->rank, r->comm, o, NULL));
        return kind == SEND ? value : 1;
    }
    if (kind == GROUP) {
        GPU_OK(r, hk_group_start(r->comm));
        GPU_OK(r, hk_send(x, BYTES, HK_U8, !r->rank, r->comm, o, NULL));
        GPU_OK(r, hk_recv(other, BYTES, HK_U8, !r->rank, r->comm, o, NULL));
        GPU_OK(r, hk_group_end(r->comm, NULL));
        memcpy(x, other, BYTES);
        return r->rank ? value : 1;
    }
    GPU_OK(r, hk_all_reduce(x, x, BYTES, HK_U8, HK_SUM, r->comm, o, NULL));
    return value + 1;
}

/* Rank 1 has pageable memory. A first call on it lets the next one repeat its arguments. */
static void follow_stream(gpu_rank *r)
{
    const memory_kind kind = *(const memory_kind *)r->job->arg;
    uint8_t pageable[BYTES] = {0};
    uint8_t *x = r->rank ? pageable : allocate(r, kind);
    uint8_t value = 10;
    call(r, REDUCE, pageable, 0, NULL);
    for (int named = 0; named < 2; named++)
        for (call_kind c = 0; c < CALLS; c++, value += 2) {
            const hk_options *o = named ? &r->options : NULL;
            snprintf(r->context, sizeof r->context, "memory %d, call %d, %d", kind, c, named);
            /* With a stream, managed memory is staged, and must be so on all ranks. */
            if (kind == MANAGED && named && c < SEND) continue;
            memset(x, 1, BYTES);
            if (!r->rank) fill_late(r, kind, x, value, named ? r->stream : NULL);
            const int expected = call(r, c, x, value, o);
            GPU_CUDA(r, cuda.cuCtxSynchronize());
            GPU_CHECK(r, x[0] == expected && x[BYTES - 1] == expected);
        }
    if (!r->rank) release(r, kind, x);
}

static void test_calls_follow_their_stream(void **state)
{
    for (memory_kind kind = 0; kind < KINDS; kind++)
        gpu_run_on_transports((gpu_job){follow_stream, &kind, .ranks = 2, .processes = true,
                                        .caller_delay_us = LONG_DELAY_US});
}

static void pin_after_first_call(gpu_rank *r)
{
    uint8_t *x = sbrk(2 * (intptr_t)BYTES); /* in the heap, whatever malloc would choose */
    x = memset(x + (-(uintptr_t)x % BYTES), 0, BYTES);
    call(r, REDUCE, x, 0, NULL);
    GPU_CUDA(r, cuda.cuMemHostRegister(x, BYTES, 0));
    for (uint8_t value = 1; value <= 2; value++) {
        fill_late(r, REGISTERED, x, value, value == 2 ? r->stream : NULL);
        call(r, REDUCE, x, 0, value == 2 ? &r->options : NULL);
        GPU_CUDA(r, cuda.cuCtxSynchronize());
        GPU_CHECK(r, x[0] == 2 * value);
    }
    GPU_CUDA(r, cuda.cuMemHostUnregister(x));
}

static void test_used_heap_address_is_pinned(void **state)
{
    gpu_run((gpu_job){pin_after_first_call, .ranks = 2, .processes = true,
                      .caller_delay_us = LONG_DELAY_US});
}

static void average_managed_weights(gpu_rank *r)
{
    void *weights = allocate(r, MANAGED);
    hk_local_sgd_config config = HK_LOCAL_SGD_INIT;
    hk_local_sgd *outer;
    config.every = 1;
    const hk_param param = {BYTES / sizeof(float), HK_F32, "w"};
    GPU_OK(r, hk_local_sgd_create(r->comm, &param, &weights, 1, &config, &outer));
    if (!r->rank) fill_late(r, MANAGED, weights, 0x40, NULL); /* a little more than 3 */
    GPU_OK(r, hk_local_sgd_step(outer, NULL));
    GPU_CUDA(r, cuda.cuCtxSynchronize());
    GPU_CHECK(r, *(float *)weights > 1.5F && *(float *)weights < 1.6F);
    GPU_OK(r, hk_local_sgd_free(outer));
    release(r, MANAGED, weights);
}

static void test_local_sgd_follows_default_stream(void **state)
{
    gpu_run((gpu_job){average_managed_weights, .ranks = 2, .processes = true,
                      .caller_delay_us = LONG_DELAY_US});
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_calls_follow_their_stream),
        cmocka_unit_test(test_used_heap_address_is_pinned),
        cmocka_unit_test(test_local_sgd_follows_default_stream),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
