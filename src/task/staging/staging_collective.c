/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs a collective on GPU buffers in windows. Window k has the elements [k w, (k + 1) w) of every
 * block, packed, and is an ordinary plan on pinned memory. While one window runs, later ones are
 * copied to the host and earlier ones to the device.
 *
 * Where each rank gives its own counts, ranks do not know each other's number of windows. There a
 * first run only compares the counts, and each pair of ranks then goes on while it has data. A rank
 * without any data cannot tell that the call is on GPUs, and its ordinary plan is that first run.
 */
#include "task/staging/staging_codec.h"

#include "os/os.h"
#include "plan/resize.h"

#include <stdio.h>

static bool is_vector(const hki_call *c) { return hki_ops[c->op].in.is == HKI_VECTOR; }

/* The blocks of one side of a call. */
typedef struct side_layout {
    uint32_t blocks;
    size_t count; /* of each block, if there are no counts */
    const size_t *counts, *displs;
} side_layout;

static side_layout side_of(const hki_call *c, hki_direction d)
{
    const bool in = d == HKI_TO_HOST;
    const size_t *agreed = hki_agreed_counts(c);
    if (!(in ? hki_has_in(c) : hki_has_out(c))) return (side_layout){0};
    if ((in ? hki_ops[c->op].in : hki_ops[c->op].out).is != HKI_BLOCKS)
        return (side_layout){.blocks = 1, .count = agreed ? agreed[c->rank] : c->count};
    return (side_layout){c->ranks, c->count, in ? c->in_counts : c->out_counts,
                         in ? c->in_displs : c->out_displs};
}

static size_t length_of(const side_layout *side, uint32_t block)
{
    return side->counts ? side->counts[block] : side->count;
}

/* ---- Plans */

static const size_t *clip_counts(const hki_windows *w, const size_t *counts, size_t k, size_t *out)
{
    for (uint32_t r = 0; counts && r < w->call.ranks; r++)
        out[r] = hki_window_length(w, counts[r], k);
    return counts ? out : NULL;
}

static hki_call window_call(const hki_staging *s, const hki_windows *w, size_t k)
{
    hki_call c = w->call;
    c.count = hki_window_length(w, c.count, k);
    c.in_counts = clip_counts(w, c.in_counts, k, s->counts);
    c.out_counts = clip_counts(w, c.out_counts, k, s->counts + c.ranks);
    c.in_displs = c.out_displs = NULL;
    c.in_place = is_vector(&c) && hki_has_in(&c) && hki_has_out(&c);
    c.phase = hki_op_own_counts(c.op) ? HKI_PAYLOAD_ONLY : HKI_WHOLE_CALL;
    return c;
}

/* Returns the pinned and prepared plan of a call, or NULL. */
static hki_entry *plan(hki_tasks *tasks, const hki_call *c, hki_wish wish, int tag,
                       hk_status *status, char error[160])
{
    hki_entry *e = hki_cache_get_exact(&tasks->cache, c, wish, tag, status, error);
    if (!e || hki_task_prepare(tasks, e)) return e;
    hki_cache_unpin(e);
    *status = hki_no_memory(error);
    return NULL;
}

/* ---- The call */

static const size_t *keep(const size_t *array, uint32_t n, size_t *to)
{
    return array ? memcpy(to, array, n * sizeof *to) : NULL;
}

static bool keep_arrays(hki_staged *op, hki_call *c)
{
    const size_t n = c->ranks;
    if (!hki_op_has_counts(c->op)) return true;
    if (!hki_staged_arrays(op)) return false;
    c->in_counts = keep(c->in_counts, c->ranks, op->arrays);
    c->in_displs = keep(c->in_displs, c->ranks, op->arrays + n);
    c->out_counts = keep(c->out_counts, c->ranks, op->arrays + 2 * n);
    c->out_displs = keep(c->out_displs, c->ranks, op->arrays + 3 * n);
    return true;
}

static size_t longest_block(const hki_call *c)
{
    size_t longest = c->count;
    for (uint32_t r = 0; c->in_counts && r < c->ranks; r++)
        longest = hki_max(longest, c->in_counts[r]);
    for (uint32_t r = 0; c->out_counts && r < c->ranks; r++)
        longest = hki_max(longest, c->out_counts[r]);
    return longest;
}

/* The width follows from the operation and the pool alone, so it is equal on all ranks. */
static hk_status divide(const hki_staging *s, hki_staged *op, char error[160])
{
    hki_windows *w = &op->windows;
    const hki_call *c = &w->call;
    const size_t block_bytes = s->window_bytes / (is_vector(c) ? 1 : c->ranks);
    if (block_bytes < HKI_LINE) {
        snprintf(error, 160, "HOCKET_DEVICE_POOL is too small for %u ranks: set it to %uK or more",
                 c->ranks, 1U << hki_log2_ceil(c->ranks));
        return HK_UNSUPPORTED;
    }
    w->width = block_bytes / HKI_LINE * HKI_LINE / hk_dtype_size(c->dtype);
    w->total = (longest_block(c) + w->width - 1) / w->width;
    w->compares = hki_op_own_counts(c->op);
    if (keep_arrays(op, &w->call)) return HK_OK;
    snprintf(error, 160, "out of memory for the counts");
    return HK_NO_MEMORY;
}

/* Sets the task's first plan. Planning the last window too lets the call report its errors. */
static hk_status plan_ends(hk_request *t, int tag, char error[160])
{
    hki_tasks *tasks = t->tasks;
    hki_windows *w = &t->staged->windows;
    hk_status status = HK_OK;
    if (w->total > 1) {
        const hki_call last = window_call(tasks->staging, w, w->total - 1);
        hki_entry *e = plan(tasks, &last, w->wish, tag, &status, error);
        if (!e) return status;
        hki_cache_unpin(e);
    }
    hki_call first = w->compares ? w->call : window_call(tasks->staging, w, 0);
    if (w->compares) first.phase = HKI_COUNTS_ONLY;
    t->entry = plan(tasks, &first, w->wish, tag, &status, error);
    if (!t->entry) return status;
    w->signature = t->entry->signature;
    w->signature.count = hki_signature_count(&w->call);
    w->signature.wire |= HKI_ON_GPU;
    t->signature = &w->signature;
    return HK_OK;
}

static hk_status plan_with_kernels(hk_request *t, int tag, char error[160])
{
    hki_windows *w = &t->staged->windows;
    hk_status status;
    w->whole = hki_cache_get_exact(&t->tasks->cache, &w->call, w->wish, tag, &status, error);
    if (!w->whole) return status;
    w->signature = w->whole->signature;
    status = hki_staging_codec_divide(t, error);
    if (!status) status = hki_staging_load_kernels(t, error);
    if (status) return status;
    w->signature.wire |= HKI_ON_GPU;
    w->signature.algorithm ^= HKI_GPU_CODEC;
    w->wish = 0; /* the exchanges are other operations */
    t->signature = &w->signature;
    const hki_call first = hki_staging_codec_exchange(t, 0, 0);
    t->entry = plan(t->tasks, &first, w->wish, tag, &status, error);
    return t->entry ? HK_OK : status;
}

hk_status hki_staging_plan(hk_request *t, const hki_call *c, hki_wish wish, const hk_options *o,
                           char error[160])
{
    const int tag = o->tag;
    t->staged->windows = (hki_windows){.call = *c, .wish = wish};
    /* The codec runs where the residual is. */
    if (c->codec && c->op != HKI_REDUCE &&
        (!o->residual || hki_device_of(&t->tasks->engine->device, o->residual) != HKI_HOST))
        return plan_with_kernels(t, tag, error);
    const hk_status status = divide(t->tasks->staging, t->staged, error);
    return status ? status : plan_ends(t, tag, error);
}

/* ---- Copies */

/* A vector is reduced in place. Other operations take one buffer for each side. */
static size_t buffers_per_window(const hki_windows *w)
{
    return is_vector(&w->call) && !w->whole ? 1 : 2;
}

static size_t depth_of(const hki_windows *w) { return HKI_WINDOW_BUFFERS / buffers_per_window(w); }

static hki_pinned_buffer *buffer_of(const hk_request *t, size_t k, hki_direction d)
{
    const hki_windows *w = &t->staged->windows;
    const size_t n = buffers_per_window(w);
    const size_t index = k % depth_of(w) * n + (d == HKI_TO_DEVICE ? n - 1 : 0);
    return &t->tasks->staging->windows[t->channel][index];
}

static bool copies(const hk_request *t, hki_direction d)
{
    const hki_call *c = &t->staged->windows.call;
    if (d == HKI_TO_HOST) return t->in_bytes;
    return t->out_bytes && !(c->op == HKI_BROADCAST && c->in_place);
}

static bool copy_range(const hk_request *t, hki_direction d, uint8_t *host, size_t offset,
                       size_t bytes)
{
    hki_gpu *gpu = &t->staged->device->gpu;
    if (!bytes) return true;
    return d == HKI_TO_HOST ? hki_gpu_copy(gpu, d, host, t->in + offset, bytes)
                            : hki_gpu_copy(gpu, d, t->out + offset, host, bytes);
}

/* Queues a stage of a codec. The last one frees the window, and each other fills its message. */
static bool queue_stage(hk_request *t, size_t k, uint32_t stage)
{
    hki_pinned_buffer *sent = buffer_of(t, k, HKI_TO_HOST);
    hki_pinned_buffer *received = buffer_of(t, k, HKI_TO_DEVICE);
    if (!hki_staging_codec_queue(t, k, stage, sent->host, received->host))
        return hki_staging_fail(t);
    return hki_staging_mark(t, stage < t->staged->windows.exchanges ? sent : received, HKI_TO_HOST);
}

/* Queues the copies of window k, one for each contiguous range. Returns false after a fault. */
static bool copy_window(hk_request *t, size_t k, hki_direction d)
{
    if (!copies(t, d)) return true;
    const hki_windows *w = &t->staged->windows;
    if (w->whole) return queue_stage(t, k, d == HKI_TO_HOST ? 0 : w->exchanges);
    const side_layout side = side_of(&w->call, d);
    const size_t elem = hki_dtype_size(w->call.dtype);
    hki_pinned_buffer *buffer = buffer_of(t, k, d);
    uint8_t *host = buffer->host;
    size_t packed = 0;
    size_t begin = 0;
    size_t bytes = 0;
    for (uint32_t b = 0; b < side.blocks; packed += length_of(&side, b++)) {
        const size_t more = hki_window_length(w, length_of(&side, b), k) * elem;
        const size_t offset = ((side.displs ? side.displs[b] : packed) + k * w->width) * elem;
        if (more && offset != begin + bytes) {
            if (!copy_range(t, d, host, begin, bytes)) return hki_staging_fail(t);
            host += bytes;
            begin = offset;
            bytes = 0;
        }
        bytes += more;
    }
    if (!copy_range(t, d, host, begin, bytes)) return hki_staging_fail(t);
    return hki_staging_mark(t, buffer, d);
}

/* Frees the buffers of windows that are in device memory, and fills them with later windows. */
static void refill(hk_request *t)
{
    hki_windows *w = &t->staged->windows;
    while (w->retired < w->ran &&
           (!copies(t, HKI_TO_DEVICE) ||
            hki_staging_reached(t, buffer_of(t, w->retired, HKI_TO_DEVICE)->event)))
        w->retired++;
    while (w->fetched < hki_min(w->total, w->retired + depth_of(w)) && !hki_stopped(t->tasks) &&
           copy_window(t, w->fetched, HKI_TO_HOST))
        w->fetched++;
}

/* ---- Runs */

static bool plan_window(hk_request *t, const hki_call *c)
{
    const hki_windows *w = &t->staged->windows;
    hk_status status;
    char error[160];
    const hki_plan *last = &t->entry->plan;
    if (last->call.op == c->op && last->call.phase == c->phase && hki_plan_has_counts(last, c))
        return true;
    hki_entry *e = plan(t->tasks, c, w->wish, w->signature.tag, &status, error);
    if (!e) {
        hki_staging *s = t->tasks->staging;
        snprintf(s->reason, sizeof s->reason, "cannot continue: %.90s", error);
        hki_record_own_fault(t->tasks, s->reason);
        return false;
    }
    hki_cache_unpin(t->entry);
    t->entry = e;
    return true;
}

/* Returns the window of the next run. With a codec, the windows in flight take turns at each stage,
 * so that the kernels of one run during the exchanges of the others. */
static size_t next_window(const hki_windows *w, uint32_t *stage)
{
    *stage = 0;
    if (!w->whole || w->ran == w->total) return w->ran;
    const size_t first = w->ran - w->ran % depth_of(w);
    const size_t turn = w->exchanged - first * w->exchanges;
    const size_t in_flight = hki_min(depth_of(w), w->total - first);
    *stage = (uint32_t)(turn / in_flight);
    return first + turn % in_flight;
}

/* Starts the run of the next window if that has arrived in host memory. */
static bool begin_window(hk_request *t)
{
    const hki_windows *w = &t->staged->windows;
    uint32_t stage;
    const size_t k = next_window(w, &stage);
    if (k == w->fetched) return false;
    const hki_pinned_buffer *in = buffer_of(t, k, HKI_TO_HOST);
    if (copies(t, HKI_TO_HOST) && !hki_staging_reached(t, in->event)) return false;
    const hki_call c = w->whole ? hki_staging_codec_exchange(t, k, stage)
                                : window_call(t->tasks->staging, w, k);
    if (!plan_window(t, &c)) return false;
    const hki_encoded earlier = t->run.coding;
    hki_task_begin_run(t, in->host, buffer_of(t, k, HKI_TO_DEVICE)->host + w->table_bytes);
    /* Transports match a direct write with its place by the fingerprint. */
    t->run.fingerprint = hki_mix(t->fingerprint, w->whole ? w->exchanged : k) +
                         hki_origin_term(t->origin);
    t->run.residual = t->residual && c.codec ? t->residual + k * w->width : NULL;
    if (k) t->run.coding = earlier;
    const size_t in_bytes = hki_in_bytes(&c);
    const size_t out_bytes = hki_out_bytes(&c);
    if (hki_max(in_bytes, out_bytes) >= HKI_LEND && t->entry->decoupling != HKI_BUFFERED)
        hki_run_lend(&t->run, in_bytes, out_bytes, false);
    return true;
}

static bool begin_next_run(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_windows *w = &t->staged->windows;
    if (w->compares)
        hki_task_begin_run(t, NULL, NULL);
    else if (!begin_window(t))
        return false;
    if (HKI_UNLIKELY(tasks->stats != NULL) && !t->started) t->record.started_ns = hki_now_ns();
    t->run.port->stores = HKI_VECTOR_STORES;
    t->started = w->running = true;
    if (tasks->executor == HKI_EVENT) hki_run_hand_over(&t->run);
    return true;
}

/* Hands the window of a finished run back to the GPU. Returns false after a fault. */
static bool end_window(hk_request *t)
{
    hki_windows *w = &t->staged->windows;
    uint32_t stage;
    const size_t k = next_window(w, &stage);
    w->exchanged++;
    if (stage + 1 < w->exchanges) return queue_stage(t, k, stage + 1);
    return copy_window(t, w->ran++, HKI_TO_DEVICE);
}

hki_run_state hki_staging_run(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_staged *op = t->staged;
    hki_windows *w = &op->windows;
    if (!op->queried) op->queried = hki_task_clear(t);
    if (op->queried && !op->ready)
        op->ready = hki_staging_pool_ready(tasks) && (!w->whole || hki_staging_kernels_ready(t)) &&
                    hki_staging_reached(t, op->event);
    while (op->ready) {
        refill(t);
        if (hki_stopped(tasks)) break;
        if (w->retired == w->total) return HKI_RUN_DONE;
        if (!w->running && !begin_next_run(t)) break;
        const hki_run_state state = t->entry->decoupling ? hki_decoupled_run(t, hki_task_run_steps)
                                                         : hki_task_run_steps(t);
        if (state != HKI_RUN_DONE) return state;
        w->running = false;
        if (!w->compares && !end_window(t)) break;
        w->compares = false;
    }
    return HKI_RUN_BLOCKED;
}
