/* SPDX-License-Identifier: Apache-2.0
 * Owns a communicator's pinned pool, copy streams and events. */
#include "task/staging/staging.h"

#include "diag/log.h"
#include "os/os.h"

#include <stdio.h>

#define FLUSH_US 1000000 /* the copies of a whole pool take milliseconds */
#define FLUSH_POLL_US 100
#define PIN_US 1000000
#define UNPIN_US 2000000

static void lay_out(hki_staging *s, size_t pool_bytes)
{
    uint8_t *at = s->pool;
    int index = 0;
    s->window_bytes = pool_bytes / 16;
    s->p2p_bytes = pool_bytes / 64;
    for (int c = 0; c < HKI_CHANNELS; c++)
        for (int b = 0; b < HKI_WINDOW_BUFFERS; b++, at += s->window_bytes)
            s->windows[c][b] = (hki_pinned_buffer){.host = at, .index = index++};
    for (int d = 0; d < HKI_DIRECTIONS; d++)
        for (int b = 0; b < HKI_P2P_BUFFERS; b++, at += s->p2p_bytes)
            s->p2p[d][b] = (hki_pinned_buffer){.host = at, .index = index++};
    HKI_ASSERT(at == s->pool + pool_bytes);
}

static void record_fault(hki_tasks *tasks, int gpu, const char *error)
{
    hki_staging *s = tasks->staging;
    if (hki_stopped(tasks)) return;
    snprintf(s->reason, sizeof s->reason, "failed on GPU %d: %s", gpu, error);
    hki_record_own_fault(tasks, s->reason);
}

/* A call on a lost GPU cannot be repeated, so the other ranks must not wait for it. */
static hk_status driver_error(hki_tasks *tasks, const hki_gpu *gpu, char error[160])
{
    if (hki_gpu_is_lost(gpu->code)) record_fault(tasks, gpu->ordinal, gpu->error);
    snprintf(error, 160, "the CUDA driver failed on GPU %d: %s", gpu->ordinal, gpu->error);
    return HK_SYSTEM;
}

static hk_status stream_error(hki_tasks *tasks, const hki_gpu *gpu, char error[160])
{
    if (gpu->code != HKI_GPU_INVALID_HANDLE) return driver_error(tasks, gpu, error);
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

static hk_status no_thread(char error[160])
{
    snprintf(error, 160, "cannot start a thread to prepare for GPU buffers: check `ulimit -u`");
    return HK_SYSTEM;
}

static hk_status open_staging(hki_tasks *tasks, char error[160])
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
    return s->counts ? HK_OK : no_memory(error);
}

static hk_status allocate_pool(hki_tasks *tasks, char error[160])
{
    hki_staging *s = tasks->staging;
    /* It is shared memory, so that ranks of this host read it in place and RDMA sends from it. */
    s->pool = hki_segment_alloc(tasks->engine->segment, tasks->device_pool_bytes);
    if (!s->pool) {
        hki_segment_full_text(tasks->engine->segment, tasks->device_pool_bytes, error);
        return HK_NO_MEMORY;
    }
    lay_out(s, tasks->device_pool_bytes);
    return HK_OK;
}

static void close_device(hki_staging_device *device)
{
    while (device->free) {
        hki_staged *op = device->free;
        device->free = op->next;
        hki_gpu_destroy_event(&device->gpu, op->event);
        hki_free(op->arrays);
        hki_free(op->owners);
        hki_free(op->backlog.at);
        hki_free(op);
    }
    for (int b = 0; b < HKI_POOL_BUFFERS; b++)
        hki_gpu_destroy_event(&device->gpu, device->buffer_events[b]);
    for (int d = 0; d < HKI_DIRECTIONS; d++)
        hki_gpu_destroy_event(&device->gpu, device->idle_events[d]);
    hki_gpu_close(&device->gpu);
    hki_free(device);
}

void hki_staging_unpin(hki_tasks *tasks)
{
    hki_staging *s = tasks->staging;
    if (!s || !s->pinning) return;
    hki_lock_give(&tasks->engine->lock);
    if (hki_staging_busy(tasks)) hki_staging_flush(tasks);
    const bool is_free = !hki_staging_busy(tasks);
    const uint64_t deadline_us = hki_now_us() + UNPIN_US;
    s->abandoned |= !hki_pinning_end(s->pinning, is_free, deadline_us);
    s->pinning = NULL;
    for (hki_staging_device *device = s->devices; device; device = device->next)
        if (device->loading)
            s->abandoned |= !hki_pinning_end(device->loading, is_free, deadline_us);
    hki_lock_take(&tasks->engine->lock);
}

void hki_staging_close(hki_tasks *tasks)
{
    hki_staging *s = tasks->staging;
    if (!s) return;
    HKI_ASSERT(!s->open && !s->pinning);
    while (s->devices) {
        hki_staging_device *device = s->devices;
        s->devices = device->next;
        if (s->abandoned) device->gpu.retained = false; /* the context has to stay too */
        close_device(device);
    }
    if (s->abandoned)
        hki_segment_abandon(tasks->engine->segment, s->pool);
    else if (s->pool)
        hki_segment_free(tasks->engine->segment, s->pool);
    hki_free(s->counts);
    hki_free(s);
    tasks->staging = NULL;
}

/* Finds or adds the device that can copy this memory. */
static hk_status select_device(hki_tasks *tasks, const hki_location *where,
                               hki_staging_device **found, char error[160])
{
    hki_staging_device **at = &tasks->staging->devices;
    while (*at && !hki_gpu_serves(&(*at)->gpu, where))
        at = &(*at)->next;
    if (!*at) {
        hki_staging_device *device = hki_alloc(sizeof *device);
        if (!device) return no_memory(error);
        if (!hki_gpu_open(&device->gpu, where)) {
            const hk_status status = driver_error(tasks, &device->gpu, error);
            close_device(device);
            return status;
        }
        *at = device;
    }
    *found = *at;
    return HK_OK;
}

/* Creates whatever a call on this memory is the first to need. */
static hk_status prepare(hki_tasks *tasks, const hki_location *where, hki_staging_device **device,
                         char error[160])
{
    hk_status status = tasks->staging ? HK_OK : open_staging(tasks, error);
    if (status) {
        hki_staging_close(tasks);
        return status;
    }
    hki_staging *s = tasks->staging;
    status = select_device(tasks, where, device, error);
    if (status || s->pinning || where->host_access) return status;
    if (!s->pool) status = allocate_pool(tasks, error);
    if (status) return status;
    s->pin_deadline_us = hki_now_us() + PIN_US;
    s->pinning = hki_pinning_start(&s->devices->gpu, s->pool, tasks->device_pool_bytes);
    return s->pinning ? HK_OK : no_thread(error);
}

hk_status hki_staging_load_kernels(const hk_request *t, char error[160])
{
    hki_staging_device *device = t->staged->device;
    if (!device->loading)
        device->loading = hki_pinning_start_loading(&device->gpu, t->tasks->staging->window_bytes);
    return device->loading ? HK_OK : no_thread(error);
}

bool hki_staging_kernels_ready(const hk_request *t)
{
    const hki_staging_device *device = t->staged->device;
    const char *error = NULL;
    const bool has_answered = hki_pinning_test(device->loading, &error);
    t->tasks->engine->polls |= !has_answered;
    if (error) record_fault(t->tasks, device->gpu.ordinal, error);
    return has_answered && !error;
}

bool hki_staging_pool_ready(hki_tasks *tasks)
{
    static atomic_bool warned;
    const char *error;
    if (!hki_pinning_test(tasks->staging->pinning, &error)) {
        /* The driver may be waiting for a kernel that waits for this operation. */
        if (hki_now_us() >= tasks->staging->pin_deadline_us) return true;
        tasks->engine->polls = true;
        return false;
    }
    if (error && !atomic_exchange(&warned, true))
        HKI_LOG(WARN, INIT, tasks->routes->shape.rank,
                "cannot pin host memory (%s): GPU copies will block, which is slower", error);
    return true;
}

hk_status hki_staging_attach(hk_request *t, const hki_location *where, void *stream,
                             char error[160])
{
    hki_tasks *tasks = t->tasks;
    hki_staging_device *device = NULL;
    bool capturing;
    const hk_status status = prepare(tasks, where, &device, error);
    if (status) return status;
    hki_staging *s = tasks->staging;
    hki_gpu *gpu = &device->gpu;
    if (!hki_gpu_is_capturing(gpu, stream, &capturing)) return stream_error(tasks, gpu, error);
    if (capturing) {
        snprintf(error, 160,
                 "options.stream is being captured into a CUDA graph, which cannot hold this "
                 "operation: call it outside the capture");
        return HK_UNSUPPORTED;
    }
    hki_staged *op = device->free ? device->free : hki_alloc(sizeof *op);
    if (!op) return no_memory(error);
    device->free = op->next;
    *op = (hki_staged){.task = t,
                       .device = device,
                       .stream = stream,
                       .event = op->event,
                       .record = s->records++,
                       .host_access = where->host_access,
                       .arrays = op->arrays,
                       .owners = op->owners,
                       .owners_capacity = op->owners_capacity,
                       .backlog = op->backlog};
    if (t->kind != HKI_TASK_COLLECTIVE) op->transfer = (hki_stream_transfer){0};
    t->staged = op;
    s->open++;
    hki_engine_wake(tasks->engine); /* a sleeping thread has to poll from now on */
    return hki_gpu_record(gpu, &op->event, stream) ? HK_OK : stream_error(tasks, gpu, error);
}

bool hki_staging_poll_stream(hk_request *t)
{
    hki_staged *op = t->staged;
    if (!op->queried) op->queried = hki_task_clear(t);
    if (!op->queried || !hki_staging_reached(t, op->event)) return false;
    hki_staging_detach(t);
    return true;
}

void hki_staging_detach(hk_request *t)
{
    hki_staging *s = t->tasks->staging;
    hki_staged *op = t->staged;
    for (int d = 0; t->kind != HKI_TASK_COLLECTIVE && d < HKI_DIRECTIONS; d++)
        for (int b = 0; b < HKI_P2P_BUFFERS; b++)
            if (s->p2p[d][b].owner == t) s->p2p[d][b].owner = NULL;
    if (t->kind == HKI_TASK_COLLECTIVE && op->windows.whole) hki_cache_unpin(op->windows.whole);
    if (op->polled) { /* then all tasks are failing */
        s->polled = NULL;
        s->polled_end = &s->polled;
    }
    op->next = op->device->free;
    op->device->free = op;
    s->open--;
    t->staged = NULL;
}

static bool is_idle(hki_staging_device *device, hki_direction d)
{
    bool finished;
    void *event = device->idle_events[d];
    return event && hki_gpu_query(&device->gpu, event, &finished) && finished;
}

static bool flush_stream(hki_staging_device *device, hki_direction d, uint64_t deadline_us)
{
    hki_gpu *gpu = &device->gpu;
    void **event = &device->idle_events[d];
    bool finished = false;
    if (!hki_gpu_record(gpu, event, gpu->streams[d])) {
        hki_gpu_destroy_event(gpu, *event); /* a query would report it as reached */
        *event = NULL;
        return false;
    }
    while (hki_gpu_query(gpu, *event, &finished) && !finished && hki_now_us() < deadline_us)
        hki_sleep_us(-1, FLUSH_POLL_US);
    return finished;
}

void hki_staging_flush(hki_tasks *tasks)
{
    const uint64_t deadline_us = hki_now_us() + FLUSH_US;
    for (hki_staging_device *device = tasks->staging->devices; device; device = device->next) {
        device->busy[HKI_TO_HOST] = !flush_stream(device, HKI_TO_HOST, deadline_us);
        device->busy[HKI_TO_DEVICE] = !flush_stream(device, HKI_TO_DEVICE, deadline_us);
    }
}

bool hki_staging_busy(hki_tasks *tasks)
{
    if (!tasks->staging) return false;
    for (hki_staging_device *device = tasks->staging->devices; device; device = device->next)
        for (hki_direction d = 0; d < HKI_DIRECTIONS; d++)
            if (device->busy[d] && !is_idle(device, d)) return true;
    return false;
}

bool hki_staging_fail(const hk_request *t)
{
    const hki_gpu *gpu = &t->staged->device->gpu;
    record_fault(t->tasks, gpu->ordinal, gpu->error);
    return false;
}

bool hki_staging_mark(const hk_request *t, hki_pinned_buffer *b, hki_direction d)
{
    hki_staging_device *device = t->staged->device;
    void **event = &device->buffer_events[b->index];
    t->tasks->engine->progress++;
    hki_engine_wake(t->tasks->engine);
    const bool recorded = hki_gpu_record(&device->gpu, event, device->gpu.streams[d]);
    b->event = *event;
    return recorded || hki_staging_fail(t);
}
