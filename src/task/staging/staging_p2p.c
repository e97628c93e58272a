/* SPDX-License-Identifier: Apache-2.0
 *
 * Streams the payload of sends and receives on GPU buffers through pinned buffers. The protocol is
 * that of host memory, so the peer's buffer may be anywhere.
 *
 * The pool cannot cause a deadlock. A send takes buffers only once its receiver is known to read.
 * A receive's buffer is copied to the device as soon as another receive lacks one, so it never
 * waits for a peer. */
#include "task/staging/staging.h"

#include "kern/kern.h"

#define SEND_DEPTH (HKI_P2P_BUFFERS / 2) /* buffers of one send */
#define KEPT_BACKLOG_BYTES ((size_t)64 << 10)

static void poll_later(hk_request *t)
{
    hki_staging *s = t->tasks->staging;
    hki_staged *op = t->staged;
    t->tasks->engine->polls = true;
    if (op->polled) return;
    op->polled = true;
    op->next = NULL;
    *s->polled_end = op;
    s->polled_end = &op->next;
}

static bool is_ready(hki_staged *op)
{
    op->queried = true;
    if (!op->ready)
        op->ready = (op->host_access || hki_staging_pool_ready(op->task->tasks)) &&
                    hki_staging_reached(op->task, op->event);
    return op->ready;
}

bool hki_staging_may_start(hk_request *t)
{
    if (!is_ready(t->staged)) {
        poll_later(t);
        return false;
    }
    if (t->staged->host_access) hki_staging_detach(t);
    return true;
}

static hki_pinned_buffer *take_buffer(hk_request *t, hki_direction d)
{
    hki_pinned_buffer *buffers = t->tasks->staging->p2p[d];
    for (hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++) {
        if (b->owner) continue;
        b->owner = t;
        b->offset = t->staged->transfer.staged;
        b->bytes = 0;
        b->copying = false;
        return b;
    }
    return NULL;
}

/* Returns false after a fault. */
static bool queue_copy(hki_pinned_buffer *b, hki_direction d)
{
    const hk_request *t = b->owner;
    hki_gpu *gpu = &t->staged->device->gpu;
    b->copying = true;
    const bool queued = d == HKI_TO_HOST
                            ? hki_gpu_copy(gpu, d, b->host, t->in + b->offset, b->bytes)
                            : hki_gpu_copy(gpu, d, t->out + b->offset, b->host, b->bytes);
    return queued ? hki_staging_mark(t, b, d) : hki_staging_fail(t);
}

/* ---- Sends */

const uint8_t *hki_staging_payload(hk_request *t, size_t *bytes)
{
    hki_staging *s = t->tasks->staging;
    hki_stream_transfer *x = &t->staged->transfer;
    hki_pinned_buffer *buffers = s->p2p[HKI_TO_HOST];
    hki_pinned_buffer *current = NULL;
    const size_t moved = t->transfer.moved;
    for (hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++)
        if (b->owner == t && b->offset + b->bytes <= moved) b->owner = NULL;
    while (x->staged < t->in_bytes && x->staged - moved <= (SEND_DEPTH - 1) * s->p2p_bytes) {
        hki_pinned_buffer *b = take_buffer(t, HKI_TO_HOST);
        if (!b) break;
        b->bytes = hki_min(s->p2p_bytes, t->in_bytes - x->staged);
        x->staged += b->bytes;
        if (!queue_copy(b, HKI_TO_HOST)) return NULL;
    }
    for (hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++)
        if (b->owner == t && b->offset <= moved) current = b;
    if (!current || hki_stopped(t->tasks)) return NULL;
    if (current->copying && !hki_staging_reached(t, current->event)) return NULL;
    current->copying = false;
    *bytes = hki_min(*bytes, current->offset + current->bytes - moved);
    return current->host + (moved - current->offset);
}

/* ---- Receives */

static void free_copied_buffers(hki_tasks *tasks)
{
    hki_pinned_buffer *buffers = tasks->staging->p2p[HKI_TO_DEVICE];
    for (hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++)
        if (b->owner && b->copying && !hki_stopped(tasks) &&
            hki_staging_reached(b->owner, b->event))
            b->owner = NULL;
}

static void copy_partial_buffers(hki_tasks *tasks)
{
    hki_pinned_buffer *buffers = tasks->staging->p2p[HKI_TO_DEVICE];
    for (hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++)
        if (b->owner && !b->copying && !hki_stopped(tasks)) queue_copy(b, HKI_TO_DEVICE);
}

/* Returns the buffer that a receive is filling or, with `copying`, one that it waits for. */
static hki_pinned_buffer *find_buffer(const hk_request *t, bool copying)
{
    hki_pinned_buffer *buffers = t->tasks->staging->p2p[HKI_TO_DEVICE];
    for (hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++)
        if (b->owner == t && b->copying == copying) return b;
    return NULL;
}

/* Copies as much as there is room for into pinned buffers, and returns that length. */
static size_t fill(hk_request *t, const uint8_t *data, size_t bytes)
{
    hki_tasks *tasks = t->tasks;
    hki_stream_transfer *x = &t->staged->transfer;
    const size_t capacity = tasks->staging->p2p_bytes;
    size_t done = 0;
    while (done < bytes && !hki_stopped(tasks)) {
        hki_pinned_buffer *b = find_buffer(t, false);
        if (!b) b = take_buffer(t, HKI_TO_DEVICE);
        if (!b) {
            copy_partial_buffers(tasks);
            break;
        }
        const size_t n = hki_min(bytes - done, capacity - b->bytes);
        hki_copy(b->host + b->bytes, data + done, n);
        b->bytes += n;
        x->staged += n;
        done += n;
        if (b->bytes == capacity || x->staged == t->out_bytes) queue_copy(b, HKI_TO_DEVICE);
    }
    return done;
}

static bool has_backlog(const hki_stream_transfer *x) { return x->backlog_begin < x->backlog_end; }

bool hki_staging_has_room(hk_request *t, size_t bytes)
{
    const hki_staging *s = t->tasks->staging;
    const hki_pinned_buffer *buffers = s->p2p[HKI_TO_DEVICE];
    if (has_backlog(&t->staged->transfer)) return false;
    const hki_pinned_buffer *own = find_buffer(t, false);
    size_t room = own ? s->p2p_bytes - own->bytes : 0;
    for (const hki_pinned_buffer *b = buffers; b < buffers + HKI_P2P_BUFFERS; b++)
        if (!b->owner) room += s->p2p_bytes;
    if (room >= hki_min(bytes, HKI_P2P_BUFFERS * s->p2p_bytes)) return true;
    copy_partial_buffers(t->tasks);
    return false;
}

/* The backlog is for payload that comes with its announcement, which cannot be put off, and for
 * messages that are larger than all buffers together. */
void hki_staging_receive(hk_request *t, const uint8_t *data, size_t bytes)
{
    hki_staged *op = t->staged;
    HKI_DEBUG_ASSERT(!has_backlog(&op->transfer));
    const size_t done = fill(t, data, bytes);
    const size_t rest = bytes - done;
    if (!rest || hki_stopped(t->tasks)) return;
    if (rest > op->backlog.bytes) {
        hki_free(op->backlog.at);
        op->backlog.at = hki_alloc_unset(rest);
        op->backlog.bytes = op->backlog.at ? rest : 0;
        if (!op->backlog.at)
            return hki_record_own_fault(t->tasks, "is out of memory for a message to its GPU");
    }
    hki_copy(op->backlog.at, data + done, rest);
    op->transfer.backlog_begin = 0;
    op->transfer.backlog_end = rest;
    poll_later(t);
}

void hki_staging_end_receive(hk_request *t)
{
    t->staged->transfer.received = true;
    poll_later(t);
}

/* Returns whether the backlog is empty afterwards. */
static bool drain_backlog(hki_staged *op)
{
    hki_stream_transfer *x = &op->transfer;
    if (!has_backlog(x)) return true;
    x->backlog_begin += fill(op->task, (const uint8_t *)op->backlog.at + x->backlog_begin,
                             x->backlog_end - x->backlog_begin);
    if (has_backlog(x)) return false;
    if (op->backlog.bytes > KEPT_BACKLOG_BYTES) {
        hki_free(op->backlog.at);
        op->backlog = (hki_store){0};
    }
    return true;
}

/* ---- Polling */

/* Returns whether the GPU is known to reach the event of `op` after that of `other`. */
static bool is_behind(const hki_staged *op, const hki_staged *other)
{
    return op->device == other->device && op->stream == other->stream &&
           (uintptr_t)op->stream != HKI_PER_THREAD_STREAM && op->record > other->record;
}

/* Returns whether the task has stopped waiting. `late` is the last one whose stream was late: its
 * query stands for all that are behind it. */
static bool has_advanced(hki_staged *op, const hki_staged **late)
{
    if (op->ready)
        return drain_backlog(op) && !(op->transfer.received && find_buffer(op->task, true));
    if (*late && is_behind(op, *late)) return false;
    if (!is_ready(op)) *late = op;
    return op->ready;
}

hk_request *hki_staging_poll(hki_tasks *tasks)
{
    hki_staging *s = tasks->staging;
    const hki_staged *late = NULL;
    hk_request *first = NULL;
    hk_request **last = &first;
    free_copied_buffers(tasks);
    for (hki_staged **at = &s->polled; *at && !hki_stopped(tasks);) {
        hki_staged *op = *at;
        if (!has_advanced(op, &late)) {
            at = &op->next;
            continue;
        }
        *at = op->next;
        if (!*at) s->polled_end = at;
        op->polled = false;
        tasks->engine->progress++;
        if (!op->transfer.received && op->task->p2p != HKI_P2P_NEW) continue;
        *last = op->task;
        last = &op->task->queue;
    }
    *last = NULL;
    return hki_stopped(tasks) ? NULL : first;
}
