/* SPDX-License-Identifier: Apache-2.0
 * Orders tasks by their events and buffers. Short queues are scanned; long ones are indexed. */
#include "task/input_copy.h"

#define SCAN_LIMIT 64 /* earlier tasks up to which a scan is cheaper than the index */
#define NEIGHBORS 2

bool hki_dependency_overlaps(const hk_request *t, unsigned buf, const void *memory, size_t bytes)
{
    for (uint32_t i = 0; i < hki_task_ranges(t, buf); i++) {
        const hki_memory_range range = hki_task_range(t, buf, i);
        if (hki_ranges_overlap(range.at, range.bytes, memory, bytes)) return true;
    }
    return false;
}

/* Returns the bytes from the start of a buffer to the end of its last range. */
static size_t span_bytes(const hk_request *t, unsigned buf)
{
    if (HKI_LIKELY(!t->is_scattered)) return buf == HKI_IN ? t->in_bytes : t->out_bytes;
    const uintptr_t base = (uintptr_t)(buf == HKI_IN ? t->in : t->out);
    size_t bytes = 0;
    for (uint32_t i = 0; i < hki_task_ranges(t, buf); i++) {
        const hki_memory_range range = hki_task_range(t, buf, i);
        if (range.bytes) bytes = hki_max(bytes, (uintptr_t)range.at - base + range.bytes);
    }
    return bytes;
}

bool hki_tasks_use(const hki_tasks *tasks, const void *memory, size_t bytes)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    for (const hk_request *t = tasks->first; t; t = t->next)
        if (!t->finished && (hki_dependency_overlaps(t, HKI_IN, memory, bytes) ||
                             hki_dependency_overlaps(t, HKI_OUT, memory, bytes)))
            return true;
    return false;
}

/* The root of a broadcast in place changes nothing. */
static size_t written_bytes(const hk_request *t)
{
    return t->in == t->out && t->in_bytes && t->signature->op == HKI_BROADCAST
               ? 0
               : span_bytes(t, HKI_OUT);
}

static bool scattered_writes_to(const hk_request *t, const void *at, size_t bytes)
{
    const hki_call *c = &t->entry->plan.call;
    const bool keeps_own = c->in_place && hki_ops[c->op].out.is == HKI_BLOCKS;
    for (uint32_t i = 0; i < hki_task_ranges(t, HKI_OUT); i++) {
        const hki_memory_range out = hki_task_range(t, HKI_OUT, i);
        if (!(keeps_own && i == c->rank) && hki_ranges_overlap(out.at, out.bytes, at, bytes))
            return true;
    }
    return false;
}

/* A gather in place changes all of its output but this rank's block. */
static bool writes_to(const hk_request *t, const void *at, size_t bytes)
{
    if (HKI_UNLIKELY(t->is_scattered)) return scattered_writes_to(t, at, bytes);
    if (!hki_ranges_overlap(t->out, written_bytes(t), at, bytes)) return false;
    if (!hki_ranges_overlap(t->in, t->in_bytes, t->out, t->out_bytes)) return true;
    const hki_op op = t->signature->op;
    if (op != HKI_ALL_GATHER && op != HKI_ALL_GATHER_V && op != HKI_GATHER && op != HKI_GATHER_V)
        return true;
    const size_t before = (uintptr_t)t->in - (uintptr_t)t->out, end = before + t->in_bytes;
    return hki_ranges_overlap(t->out, before, at, bytes) ||
           hki_ranges_overlap((const uint8_t *)t->out + end, t->out_bytes - end, at, bytes);
}

/* The later of two such receives gets the later message, so its wait cannot deadlock. */
static bool receive_in_order(const hk_request *a, const hk_request *b)
{
    return a->is_independent && b->is_independent && a->tag == b->tag &&
           a->own_signature.root == b->own_signature.root &&
           hki_ranges_overlap(a->out, a->out_bytes, b->out, b->out_bytes);
}

static HKI_INLINED bool writes_to_buffer(const hk_request *a, const hk_request *b, unsigned buf)
{
    for (uint32_t i = 0; i < hki_task_ranges(b, buf); i++) {
        const hki_memory_range range = hki_task_range(b, buf, i);
        if (writes_to(a, range.at, range.bytes)) return true;
    }
    return false;
}

/* Two reads may overlap, but a write may not overlap anything. */
static bool conflict(const hk_request *a, const hk_request *b)
{
    if (a->is_independent || b->is_independent) return receive_in_order(a, b);
    return writes_to_buffer(a, b, HKI_OUT) || writes_to_buffer(a, b, HKI_IN) ||
           writes_to_buffer(b, a, HKI_IN);
}

bool hki_dependency_events_done(hk_request *t)
{
    if (HKI_UNLIKELY(t->after.each != NULL)) {
        if (hki_after_waits(&t->after)) return false;
        const hk_status failed = hki_after_complete(&t->after);
        hki_after_forget(&t->after);
        if (failed) {
            hki_record_fault(t->tasks, HK_ABORTED, t->tasks->routes->shape.rank, t);
            return false;
        }
    }
    hki_dependencies *d = &t->tasks->dependencies;
    while (d->event_wait && !hki_after_waits(&d->event_wait->after))
        d->event_wait = d->event_wait->next;
    return !d->event_wait || t->order < d->event_wait->order;
}

static hki_tree_node **input_tree(const hk_request *t)
{
    hki_dependencies *d = &t->tasks->dependencies;
    return t->is_independent ? &d->sends : &d->reads;
}

static hki_tree_node **output_tree(const hk_request *t)
{
    hki_dependencies *d = &t->tasks->dependencies;
    return t->is_independent ? &d->receives : &d->writes;
}

static void index_input(hk_request *t)
{
    hki_tree_insert(input_tree(t), &t->in_node, (uintptr_t)t->in, t->order, span_bytes(t, HKI_IN));
}

static void index_tasks_before(hki_tasks *tasks, uint64_t order)
{
    hki_dependencies *d = &tasks->dependencies;
    hk_request *e = d->last_indexed ? d->last_indexed->next : tasks->first;
    for (; e && e->order < order; e = e->next) {
        if (e->in_bytes) index_input(e);
        if (written_bytes(e))
            hki_tree_insert(output_tree(e), &e->out_node, (uintptr_t)e->out, e->order,
                            written_bytes(e));
        d->last_indexed = e;
    }
}

static hki_tree_node *overlap(hki_tree_node *tree, const void *at, size_t bytes, uint64_t before)
{
    return bytes ? hki_tree_overlap(tree, (uintptr_t)at, (uintptr_t)at + bytes, before) : NULL;
}

static hk_request *indexed_blocker(const hk_request *t)
{
    hki_dependencies *d = &t->tasks->dependencies;
    index_tasks_before(t->tasks, t->order);
    hki_tree_node *writer = overlap(*output_tree(t), t->out, written_bytes(t), t->order);
    if (!writer) writer = overlap(d->writes, t->in, span_bytes(t, HKI_IN), t->order);
    if (writer || t->is_independent) return hki_tree_owner(writer, offsetof(hk_request, out_node));
    hki_tree_node *reader = overlap(d->reads, t->out, written_bytes(t), t->order);
    return hki_tree_owner(reader, offsetof(hk_request, in_node));
}

hk_request *hki_dependency_blocker(const hk_request *t)
{
    if (t->is_independent && t->kind == HKI_TASK_SEND) return NULL;
    if (!t->in_bytes && !t->out_bytes) return NULL;
    /* In a long queue, a task is mostly near the head, or else needs the index anyway. */
    const bool is_far = t->tasks->unfinished > SCAN_LIMIT &&
                        t->order > t->tasks->first->order + SCAN_LIMIT;
    uint32_t scanned = 0;
    for (hk_request *e = t->prev; e; e = e->prev) {
        if (conflict(e, t)) return e;
        if (scanned++ != (is_far ? NEIGHBORS : SCAN_LIMIT)) continue;
        hk_request *found = indexed_blocker(t); /* which takes a gather's whole output as written */
        if (!found || conflict(found, t)) return found;
    }
    return NULL;
}

hk_request *hki_dependency_find_send(hki_tasks *tasks, const void *memory, size_t bytes)
{
    if (!tasks->p2p.open) return NULL;
    if (tasks->unfinished > SCAN_LIMIT) {
        index_tasks_before(tasks, UINT64_MAX);
        return hki_tree_owner(overlap(tasks->dependencies.sends, memory, bytes, UINT64_MAX),
                              offsetof(hk_request, in_node));
    }
    hk_request *t = tasks->first;
    while (t && !(t->is_independent && hki_ranges_overlap(t->in, t->in_bytes, memory, bytes)))
        t = t->next;
    return t;
}

hk_request *hki_dependency_find_writer(hki_tasks *tasks, const void *memory, size_t bytes)
{
    if (tasks->unfinished > SCAN_LIMIT) {
        index_tasks_before(tasks, UINT64_MAX);
        hki_tree_node *found = overlap(tasks->dependencies.writes, memory, bytes, UINT64_MAX);
        if (!found) found = overlap(tasks->dependencies.receives, memory, bytes, UINT64_MAX);
        return hki_tree_owner(found, offsetof(hk_request, out_node));
    }
    hk_request *t = tasks->first;
    while (t && !writes_to(t, memory, bytes))
        t = t->next;
    return t;
}

bool hki_dependency_is_early_reader(const hk_request *t)
{
    if (t->kind != HKI_TASK_COLLECTIVE || !hki_has_independent_messages(t->tasks)) return false;
    const hki_op op = t->signature->op;
    if (op != HKI_ALL_GATHER && op != HKI_ALL_GATHER_V && op != HKI_REDUCE_SCATTER &&
        op != HKI_REDUCE_SCATTER_V)
        return false;
    if (t->is_scattered && hki_op_reduces(op)) return false; /* its input cannot be replaced */
    if (t->staged || t->after.each || hki_dependency_overlaps(t, HKI_OUT, t->in, t->in_bytes))
        return false;
    for (const hk_request *e = t->prev; e; e = e->prev)
        if (!e->is_independent && writes_to(e, t->in, t->in_bytes)) return false;
    return true;
}

hk_request *hki_dependency_find_early_reader(hki_tasks *tasks, const void *memory, size_t bytes)
{
    if (tasks->unfinished == tasks->p2p.open) return NULL;
    if (tasks->unfinished > SCAN_LIMIT) {
        index_tasks_before(tasks, UINT64_MAX);
        if (!overlap(tasks->dependencies.reads, memory, bytes, UINT64_MAX)) return NULL;
    }
    for (hk_request *t = tasks->first; t; t = t->next)
        if (hki_ranges_overlap(t->in, t->in_bytes, memory, bytes) &&
            hki_dependency_is_early_reader(t))
            return t;
    return NULL;
}

static bool is_indexed(const hki_dependencies *d, const hk_request *t)
{
    return d->last_indexed && t->order <= d->last_indexed->order;
}

void hki_dependency_replace_input(hk_request *t, const void *copy)
{
    const bool was_indexed = is_indexed(&t->tasks->dependencies, t);
    if (was_indexed) hki_tree_remove(input_tree(t), &t->in_node);
    t->in = copy;
    t->owns_input = true;
    if (was_indexed) index_input(t);
}

void hki_dependency_remove(const hk_request *t)
{
    hki_dependencies *d = &t->tasks->dependencies;
    if (HKI_UNLIKELY(t->owns_input)) hki_free((void *)(uintptr_t)t->in);
    if (d->event_wait == t) d->event_wait = t->next;
    if (!is_indexed(d, t)) return;
    if (t->in_bytes) hki_tree_remove(input_tree(t), &t->in_node);
    if (written_bytes(t)) hki_tree_remove(output_tree(t), &t->out_node);
    if (d->last_indexed == t) d->last_indexed = t->prev;
}

void hki_dependency_shorten_output(hk_request *t, size_t bytes)
{
    hki_dependencies *d = &t->tasks->dependencies;
    if (is_indexed(d, t) && !bytes) hki_tree_remove(output_tree(t), &t->out_node);
    t->out_bytes = bytes;
}

bool hki_task_clear(hk_request *t)
{
    return hki_dependency_events_done(t) && !hki_dependency_blocker(t) && !hki_task_is_paused(t) &&
           (HKI_LIKELY(!t->permuted) || hki_permuted_prepare(t)) &&
           hki_input_copy_prepare(t, written_bytes(t));
}
