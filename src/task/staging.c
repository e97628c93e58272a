/* SPDX-License-Identifier: Apache-2.0
 * Owns a communicator's pinned pool, copy streams and events. */
#include "task/staging.h"

#include "os/os.h"

#include <stdio.h>

#define FLUSH_US 1000000 /* the copies of a whole pool take milliseconds */
#define FLUSH_POLL_US 100

static void lay_out(hki_staging *s, size_t pool_bytes)
{
    uint8_t *at = s->pool;
    s->window_bytes = pool_bytes / 16;
    s->p2p_bytes = pool_bytes / 64;
    for (int c = 0; c < HKI_CHANNELS; c++)
        for (int b = 0; b < HKI_WINDOW_BUFFERS; b++, at += s->window_bytes)
            s->windows[c][b].host = at;
    for (int d = 0; d < HKI_DIRECTIONS; d++)
        for (int b = 0; b < HKI_P2P_BUFFERS; b++, at += s->p2p_bytes)
            s->p2p[d][b].host = at;
    HKI_ASSERT(at == s->pool + pool_bytes);
}

static hk_status driver_error(const hki_gpu *gpu, char error[160])
{
    snprintf(error, 160, "the CUDA driver failed on GPU %d: %s", gpu->ordinal, gpu->error);
    return HK_SYSTEM;
}

static hk_status stream_error(const hki_gpu *gpu, char error[160])
{
    if (!gpu->invalid_handle) return driver_error(gpu, error);
    snprintf(error, 160,
             "the buffers are on GPU %d, but options.stream is no stream of their context "
             "(CUDA_ERROR_INVALID_HANDLE): pass a stream of that GPU",
             gpu->ordinal);
    return HK_INVALID;
}

static hk_status no_memory(char error[160])
{
    snprintf(error, 160, "out of memory for staging GPU buffers");
    return HK_NO_MEMORY;
}

/* The pool is shared memory, so that ranks of this host read it in place and RDMA sends from it. */
static hk_status open_staging(hki_tasks *tasks, const hki_location *where, char error[160])
{
    const char *missing = hki_gpu_load_driver();
    if (missing) {
        snprintf(error, 160, "the CUDA driver lacks %s: update it, or copy to host memory first",
                 missing);
        return HK_UNSUPPORTED;
    }
    hki_staging *s = tasks->staging = hki_alloc(sizeof *s);
    if (!s) return no_memory(error);
    s->polled_end = &s->polled;
    s->counts = hki_alloc(sizeof *s->counts * 2 * tasks->routes->shape.ranks);
    if (!s->counts) return no_memory(error);
    if (!hki_gpu_open(&s->gpu, where)) return driver_error(&s->gpu, error);
    s->pool = hki_segment_alloc(tasks->engine->segment, tasks->device_pool_bytes);
    if (!s->pool) {
        hki_segment_full_text(tasks->engine->segment, tasks->device_pool_bytes, error);
        return HK_NO_MEMORY;
    }
    lay_out(s, tasks->device_pool_bytes);
    if (hki_gpu_pin(&s->gpu, s->pool, tasks->device_pool_bytes, &s->pinned)) return HK_OK;
    return driver_error(&s->gpu, error);
}

void hki_staging_close(hki_tasks *tasks)
{
    hki_staging *s = tasks->staging;
    if (!s) return;
    HKI_ASSERT(!s->open);
    if (s->busy) hki_staging_flush(tasks);
    while (s->free) {
        hki_staged *op = s->free;
        s->free = op->next;
        hki_gpu_destroy_event(&s->gpu, op->event);
        hki_free(op->arrays);
        hki_free(op->backlog.at);
        hki_free(op);
    }
    for (int c = 0; c < HKI_CHANNELS; c++)
        for (int b = 0; b < HKI_WINDOW_BUFFERS; b++)
            hki_gpu_destroy_event(&s->gpu, s->windows[c][b].event);
    for (int d = 0; d < HKI_DIRECTIONS; d++) {
        hki_gpu_destroy_event(&s->gpu, s->idle_events[d]);
        for (int b = 0; b < HKI_P2P_BUFFERS; b++)
            hki_gpu_destroy_event(&s->gpu, s->p2p[d][b].event);
    }
    /* A pool that the GPU may still write to, or that stays pinned, is not used again. */
    if (s->pool && !s->busy && (!s->pinned || hki_gpu_unpin(&s->gpu, s->pool)))
        hki_segment_free(tasks->engine->segment, s->pool);
    hki_gpu_close(&s->gpu);
    hki_free(s->counts);
    hki_free(s);
    tasks->staging = NULL;
}

/* A communicator serves one GPU at a time. */
static hk_status select_gpu(hki_tasks *tasks, const hki_location *where, char error[160])
{
    const hki_staging *s = tasks->staging;
    if (s && hki_gpu_serves(&s->gpu, where)) return HK_OK;
    if (s && s->open) {
        snprintf(error, 160,
                 "the buffers are on GPU %d, but unfinished operations use %sGPU %d: wait for "
                 "them, or use one communicator per GPU",
                 where->gpu, where->gpu == s->gpu.ordinal ? "another context of " : "",
                 s->gpu.ordinal);
        return HK_UNSUPPORTED;
    }
    hki_staging_close(tasks);
    const hk_status status = open_staging(tasks, where, error);
    if (status) hki_staging_close(tasks);
    return status;
}

hk_status hki_staging_attach(hk_request *t, const hki_location *where, void *stream,
                             char error[160])
{
    hki_tasks *tasks = t->tasks;
    bool capturing;
    const hk_status status = select_gpu(tasks, where, error);
    if (status) return status;
    hki_staging *s = tasks->staging;
    if (!hki_gpu_is_capturing(&s->gpu, stream, &capturing)) return stream_error(&s->gpu, error);
    if (capturing) {
        snprintf(error, 160,
                 "options.stream is being captured into a CUDA graph, which cannot hold this "
                 "operation: call it outside the capture");
        return HK_UNSUPPORTED;
    }
    hki_staged *op = s->free ? s->free : hki_alloc(sizeof *op);
    if (!op) return no_memory(error);
    s->free = op->next;
    *op = (hki_staged){.task = t,
                       .stream = stream,
                       .event = op->event,
                       .record = s->records++,
                       .arrays = op->arrays,
                       .backlog = op->backlog};
    if (t->kind != HKI_TASK_COLLECTIVE) op->transfer = (hki_stream_transfer){0};
    t->staged = op;
    s->open++;
    hki_engine_wake(tasks->engine); /* a sleeping thread has to poll from now on */
    return hki_gpu_record(&s->gpu, &op->event, stream) ? HK_OK : stream_error(&s->gpu, error);
}

void hki_staging_detach(hk_request *t)
{
    hki_staging *s = t->tasks->staging;
    hki_staged *op = t->staged;
    for (int d = 0; t->kind != HKI_TASK_COLLECTIVE && d < HKI_DIRECTIONS; d++)
        for (int b = 0; b < HKI_P2P_BUFFERS; b++)
            if (s->p2p[d][b].owner == t) s->p2p[d][b].owner = NULL;
    if (op->polled) { /* then all tasks are failing */
        s->polled = NULL;
        s->polled_end = &s->polled;
    }
    op->next = s->free;
    s->free = op;
    s->open--;
    t->staged = NULL;
}

static bool flush_stream(hki_staging *s, hki_direction d, uint64_t deadline_us)
{
    bool finished = false;
    if (!hki_gpu_record(&s->gpu, &s->idle_events[d], s->gpu.streams[d])) return false;
    while (hki_gpu_query(&s->gpu, s->idle_events[d], &finished) && !finished &&
           hki_now_us() < deadline_us)
        hki_sleep_us(-1, FLUSH_POLL_US);
    return finished;
}

void hki_staging_flush(hki_tasks *tasks)
{
    hki_staging *s = tasks->staging;
    const uint64_t deadline_us = hki_now_us() + FLUSH_US;
    const bool fetched = flush_stream(s, HKI_TO_HOST, deadline_us);
    s->busy = !flush_stream(s, HKI_TO_DEVICE, deadline_us) || !fetched;
}

bool hki_staging_fail(hki_tasks *tasks)
{
    hki_staging *s = tasks->staging;
    if (hki_stopped(tasks)) return false;
    snprintf(s->reason, sizeof s->reason, "failed on GPU %d: %s", s->gpu.ordinal, s->gpu.error);
    hki_record_own_fault(tasks, s->reason);
    return false;
}

bool hki_staging_mark(hki_tasks *tasks, hki_pinned_buffer *b, hki_direction d)
{
    hki_gpu *gpu = &tasks->staging->gpu;
    tasks->engine->progress++;
    hki_engine_wake(tasks->engine);
    return hki_gpu_record(gpu, &b->event, gpu->streams[d]) || hki_staging_fail(tasks);
}
