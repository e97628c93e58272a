/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/order.h"

#include "comm/comm.h"
#include "binding/integers.h"

typedef struct hki_py_access {
    hki_tree_node node;
    hki_py_work *work;
    hki_py_operand *operand;
} hki_py_access;

static hki_lock *lock_of(const hki_py_work *w) { return &w->queue->comm->engine->lock; }

/* Returns the operand's memory. That of a contiguous one is described in `storage`. */
static const hki_strided *layout_of(const hki_py_operand *o, hki_strided *storage)
{
    if (o->staging) return &o->staging->array;
    hki_strided_init(storage, o->data, o->bytes, NULL, 0, NULL, NULL);
    return storage;
}

/* ---- The index. It is kept only while a work has been staged since the queue was last empty. */

static void remove_from_index(hki_py_queue *q, hki_py_operand *o)
{
    hki_tree_remove(&q->index, &o->indexed->node);
    hki_free(o->indexed);
    o->indexed = NULL;
}

static bool is_same_memory(const hki_strided *a, const hki_strided *b)
{
    return a->data == b->data && a->run_bytes == b->run_bytes && a->fields == b->fields &&
           a->naxes == b->naxes &&
           memcmp(a->axes, b->axes, (size_t)a->naxes * sizeof *a->axes) == 0;
}

/* Whatever must follow an earlier call on the same array also follows this write, which takes its
 * place. Otherwise a chain of n calls would have n^2 events. */
static void supersede(hki_py_work *w, const hki_py_operand *o)
{
    for (hki_tree_node *node; (node = hki_tree_previous(w->queue->index, &o->indexed->node));) {
        const hki_py_access *earlier = (hki_py_access *)node;
        const hki_py_staging *staging = earlier->operand->staging;
        if (earlier->work == w || !staging || !is_same_memory(&staging->array, &o->staging->array))
            return;
        remove_from_index(w->queue, earlier->operand);
    }
}

static void add_to_index(hki_py_work *w)
{
    hki_py_queue *q = w->queue;
    for (hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++) {
        if (!o->access || o->indexed) continue;
        if (!(o->indexed = hki_alloc_unaligned(sizeof *o->indexed)))
            return (void)hk_comm_abort(q->comm); /* later calls could overtake this one */
        o->indexed->work = w;
        o->indexed->operand = o;
        hki_strided storage;
        uintptr_t start;
        const size_t bytes = hki_strided_extent(layout_of(o, &storage), &start);
        hki_tree_insert(&q->index, &o->indexed->node, start, ++q->indexed, bytes);
        if (o->staging && o->access & HKI_PY_WRITES) supersede(w, o);
    }
}

static void start_index(hki_py_queue *q)
{
    for (hki_py_work *w = q->first; w && !q->has_index; w = w->next)
        if (!w->is_in_call) add_to_index(w);
    q->has_index = true;
}

void hki_py_order_forget(hki_py_work *w, hki_py_operand *o)
{
    if (o->indexed) remove_from_index(w->queue, o);
    o->access = 0;
}

/* ---- A new call. The engine's lock is held in the next two functions. */

typedef struct conflict_search {
    hki_py_operand *operand;
    const hki_strided *layout;
    uintptr_t start, end;
    hki_py_after *after;
    bool reads_result; /* an unfinished call writes this memory */
    bool has_failed;   /* for lack of memory */
} conflict_search;

/* Takes over a reference to the event, which may be NULL. */
static bool add_event(hki_py_after *after, hk_event *event)
{
    if (event &&
        hki_reserve((void **)&after->events, after->count, 1, &after->capacity, sizeof(void *)))
        return (after->events[after->count++] = event) != NULL;
    if (event) hki_event_drop(event);
    return false;
}

static void follow_if_conflicting(conflict_search *s, const hki_py_access *access)
{
    const hki_py_operand *earlier = access->operand;
    hk_request *request = access->work->request;
    if (!(earlier->staging || s->operand->staging) ||
        !((earlier->access | s->operand->access) & HKI_PY_WRITES) || !request ||
        hki_task_over(request))
        return;
    hki_strided storage;
    const hki_strided *layout = layout_of(earlier, &storage);
    if (!hki_strided_overlap(layout, s->layout)) return;
    request->holds_back = true;
    s->reads_result |= earlier->access & HKI_PY_WRITES;
    if (!request->event) request->event = hki_event_new();
    s->has_failed |= !add_event(s->after, request->event ? hki_event_hold(request->event) : NULL);
}

static void search(conflict_search *s, hki_tree_node *node)
{
    for (; node && node->max_end > s->start; node = node->right) {
        search(s, node->left);
        if (node->key >= s->end) return;
        if (node->end > s->start) follow_if_conflicting(s, (hki_py_access *)node);
    }
}

/* Sets a bit in w->deferred for each operand whose data is not there yet. */
static bool find_events(hki_py_work *w, hki_py_after *after)
{
    bool has_failed = false;
    hki_lock_take(lock_of(w));
    for (hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++) {
        if (!o->access) continue;
        hki_strided storage;
        conflict_search s = {.operand = o, .layout = layout_of(o, &storage), .after = after};
        s.end = hki_strided_extent(s.layout, &s.start);
        s.end += s.start;
        search(&s, w->queue->index);
        w->deferred |= (unsigned)(s.reads_result && o->staging && o->access & HKI_PY_READS)
                       << (o - w->operands);
        has_failed |= s.has_failed;
    }
    if (after->count) hki_progress_need_now(w->queue->comm->engine);
    hki_lock_give(lock_of(w));
    return !has_failed;
}

static void pack(const hki_py_operand *o)
{
    hki_py_staging *s = o->staging;
    if (s->array.fields) memset(s->data, 0, o->bytes);
    hki_strided_copy(&s->array, s->data, true);
}

static void pack_deferred(void *work)
{
    const hki_py_work *w = work;
    for (int i = 0; i < HKI_PY_OPERANDS; i++)
        if (w->deferred >> i & 1) pack(&w->operands[i]);
}

static bool defer(hki_py_work *w, hki_py_after *after)
{
    hk_event *event = hki_event_new();
    if (event) {
        event->action = pack_deferred;
        event->arg = w;
        hki_event_record(event, HK_OK);
    }
    return add_event(after, event);
}

bool hki_py_order_prepare(hki_py_work *w, hki_py_context context, hki_py_after *after)
{
    hki_py_queue *q = w->queue;
    if (q->first && q->is_open && !hki_comm_usable(q->comm)) {
        start_index(q);
        if (!find_events(w, after) || (w->deferred && !defer(w, after)))
            return PyErr_NoMemory() != NULL;
        if (after->count > HKI_AFTER_MAX)
            return HKI_PY_INVALID(context,
                                  "%d or more pending calls use this array: wait for them first",
                                  HKI_AFTER_MAX);
    }
    for (hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++) {
        if (!o->staging || !(o->access & HKI_PY_READS) || w->deferred >> (o - w->operands) & 1)
            continue;
        PyThreadState *thread = hki_py_release_if(o->bytes > HKI_PY_LARGE_BYTES);
        pack(o);
        hki_py_acquire(thread);
        o->access &= ~HKI_PY_READS;
    }
    return true;
}

void hki_py_order_release(hki_py_after *after)
{
    for (uint32_t i = 0; i < after->count; i++)
        hki_event_drop(after->events[i]);
    hki_free(after->events);
}

/* ---- Outputs */

void hki_py_order_copy_back(void *work)
{
    hki_py_work *w = work;
    if (w->is_copied_back || !hki_py_has_expected_label(w)) return;
    w->is_copied_back = true;
    if (w->integers.result && !hki_py_integers_store(w) && w->must_be_exact) return;
    for (hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++)
        if (o->staging && o->access & HKI_PY_WRITES)
            hki_strided_copy(&o->staging->array, o->staging->data, false);
}

static void copy_back_when_finished(hki_py_work *w)
{
    hki_lock_take(lock_of(w));
    hk_request *request = w->request;
    if (request && !hki_task_over(request)) {
        if (request->event || (request->event = hki_event_new())) {
            request->event->action = hki_py_order_copy_back;
            request->event->arg = w;
        } else {
            hki_record_own_fault(request->tasks, "has no memory for an event");
        }
    } else if (request && !request->status) {
        hki_py_order_copy_back(w);
    }
    hki_lock_give(lock_of(w));
}

void hki_py_order_leave(hki_py_work *w)
{
    hki_py_queue *q = w->queue;
    w->is_in_call = false;
    if (HKI_LIKELY(!w->is_staged && !q->has_index)) return;
    bool writes_staged = false;
    for (const hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++)
        writes_staged |= o->staging && o->access & HKI_PY_WRITES;
    if (writes_staged || w->deferred) start_index(q);
    if (q->has_index) add_to_index(w);
    if (writes_staged && !hki_comm_usable(q->comm)) copy_back_when_finished(w);
}
