/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/work.h"

#include "comm/comm.h"
#include "binding/call_site.h"
#include "binding/integers.h"
#include "binding/order.h"
#include "binding/staging.h"
#include "os/os.h"

#define SLICE_US 200000      /* signals are handled in between */
#define SHARED_SLICE_US 1000 /* of wait_any, beside a thread that waits for one of its works */
#define FEW_WORKS 64         /* need no allocation in wait_any */
#define FOREVER UINT64_MAX
#define ASK_HANDLE(w, ...) PyObject_CallMethod((w)->handle, __VA_ARGS__)

enum { UNCLAIMED, CLAIMED, CONTENDED };

static PyTypeObject *work_type, *queue_type;

/* ---- Buffers */

static void release_operands(hki_py_work *w)
{
    for (hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++) {
        if (HKI_UNLIKELY(o->indexed != NULL)) hki_py_order_forget(w, o);
        if (o->staging) hki_py_staging_release(w->queue, o->staging);
        o->staging = NULL;
        o->access = 0;
    }
    for (hki_py_operand *o = w->operands; o < w->operands + HKI_PY_OPERANDS; o++)
        if (o->owner.object || o->owner.buffer.obj)
            hki_py_owner_release(&o->owner); /* may run code that makes calls */
}

static PyObject *scalar_result(hki_py_work *w)
{
    const hki_py_operand *out = &w->operands[HKI_PY_OUT];
    if (w->result_form == HKI_PY_NUMPY_SCALAR) {
        PyObject *index = PyTuple_New(0), *scalar = PyObject_GetItem(w->result, index);
        Py_DecRef(index);
        return scalar;
    }
    if (w->integers.result) return hki_py_integers_result(w);
    if (!w->result_items) return hki_py_number(w->result_form, &out->owner.scalar);
    const size_t bytes = w->result_form == HKI_PY_BOOL ? 1
                                                       : 8 << (w->result_form == HKI_PY_COMPLEX);
    PyObject *list = PyList_New(w->result_items);
    for (int i = 0; list && i < w->result_items; i++) {
        PyObject *item = hki_py_number(w->result_form, out->staging->data + (size_t)i * bytes);
        if (!item || PyList_SetItem(list, i, item)) hki_py_clear(&list);
    }
    return list;
}

static bool deliver(hki_py_work *w)
{
    if (w->is_staged || w->integers.result) {
        PyThreadState *thread = hki_py_release_if(w->is_large && !w->is_copied_back);
        hki_py_order_copy_back(w);
        hki_py_acquire(thread);
    }
    if (HKI_UNLIKELY(w->must_be_exact) && !hki_py_integers_store(w)) {
        w->status = HK_INVALID;
        w->failure = HKI_PY_HOOK("inexact_output", "iN", w->queue->rank, hki_py_integers_result(w));
        return w->failure != NULL;
    }
    if (w->source >= 0 && !(w->source_object = PyLong_FromLongLong(w->source))) return false;
    if (!w->result_form) return true;
    PyObject *result = scalar_result(w);
    hki_py_clear(&w->result);
    return (w->result = result) != NULL;
}

/* ---- The life of a work */

static void append(hki_py_queue *q, hki_py_work *w)
{
    w->previous = q->last;
    w->next = NULL;
    *(q->last ? &q->last->next : &q->first) = w;
    q->last = w;
}

static void detach(hki_py_queue *q, hki_py_work *w)
{
    *(w->previous ? &w->previous->next : &q->first) = w->next;
    *(w->next ? &w->next->previous : &q->last) = w->previous;
}

static void set_claim(hki_py_work *w, uint32_t claim)
{
    const bool wakes = atomic_load_explicit(&w->claim, memory_order_relaxed) == CONTENDED;
    atomic_store_explicit(&w->claim, claim, memory_order_relaxed);
    if (HKI_UNLIKELY(wakes && claim != CONTENDED)) hki_futex_wake(&w->claim, true);
}

void hki_py_work_claim(hki_py_work *w) { set_claim(w, CLAIMED); }

static bool describe_failure(hki_py_work *w)
{
    PyObject *error = ASK_HANDLE(w, "failure", "i", w->status);
    return error && (w->failure = HKI_PY_HOOK("explain", "NL", error, w->opaque.bits));
}

/* A wrong type breaks the communicator, as it does for the types that the library knows. */
static bool deliver_labeled(hki_py_work *w)
{
    if (hki_py_has_expected_label(w)) return deliver(w);
    hki_py_label sent;
    memcpy(&sent, w->label, sizeof sent);
    sent.name[sizeof sent.name - 1] = 0;
    hk_comm_abort(w->queue->comm);
    w->status = HK_MISMATCH;
    w->failure = HKI_PY_HOOK("wrong_dtype", "iiyL", w->queue->rank, w->source, sent.name,
                             w->opaque.bits);
    return w->failure != NULL;
}

bool hki_py_work_end(hki_py_work *w, hk_status status)
{
    if (w->request) return set_claim(w, UNCLAIMED), true;
    w->status = status;
    const bool is_settled = status     ? describe_failure(w)
                            : w->label ? deliver_labeled(w)
                                       : deliver(w);
    if (!is_settled && !status) w->status = HK_NO_MEMORY;
    w->queue->interrupted -= w->is_collective;
    w->is_pending = false;
    detach(w->queue, w);
    w->queue->has_index &= w->queue->first != NULL;
    set_claim(w, UNCLAIMED);
    if (!w->keeps_operands) release_operands(w);
    Py_DecRef(hki_py_object(w)); /* the caller has another reference */
    return is_settled;
}

static bool is_usable(const hki_py_work *w) { return !hki_comm_usable(w->queue->comm); }

static bool poll_work(hki_py_work *w)
{
    if (!w->is_pending || w->claim) return true;
    int is_done;
    set_claim(w, CLAIMED);
    return hki_py_work_end(w, hk_test(&w->request, &is_done));
}

/* Unlike hk_test, it makes no progress, which could be a system call. */
static bool is_over(const hki_py_work *w)
{
    if (w->claim || !is_usable(w)) return false;
    hki_lock *lock = &w->queue->comm->engine->lock;
    hki_lock_take(lock);
    const bool is = hki_task_over(w->request);
    hki_lock_give(lock);
    return is;
}

/* Moves finished works to the front, and returns whether one is there. Call number n looks at the
 * oldest work, and at those of the last 2^(k + 1) calls, where 2^k divides n. So a work is found
 * before its age has doubled, and standing receives cost next to nothing. */
static bool gather_finished(hki_py_queue *q)
{
    if (!is_usable(q->first)) return false;
    const uint64_t age = 2 * (q->calls & -q->calls);
    hki_lock *lock = &q->comm->engine->lock;
    hki_lock_take(lock);
    const hki_py_work *oldest = q->first;
    for (hki_py_work *w = q->last, *previous; w != oldest && q->calls - w->number <= age;
         w = previous) {
        previous = w->previous;
        if (w->claim || !hki_task_over(w->request)) continue;
        detach(q, w);
        w->previous = NULL;
        w->next = q->first;
        w->next->previous = q->first = w;
    }
    const bool has_any = !q->first->claim && hki_task_over(q->first->request);
    hki_lock_give(lock);
    return has_any;
}

/* Releases the buffers of finished works. */
static bool sweep(hki_py_queue *q)
{
    for (bool is_next_over = gather_finished(q); is_next_over;
         is_next_over = q->first && is_over(q->first)) {
        hki_py_work *w = q->first;
        w->is_shared = true;
        PyObject *object = hki_py_ref(hki_py_object(w));
        const bool is_settled = poll_work(w);
        Py_DecRef(object);
        if (!is_settled) return false;
    }
    return true;
}

hki_py_work *hki_py_work_get(hki_py_queue *q, bool blocks)
{
    q->calls++;
    if (q->first && !sweep(q)) return NULL;
    hki_py_work *w = blocks ? q->spare : NULL;
    if (w) {
        q->spare = NULL;
    } else {
        PyObject *object = PyType_GenericAlloc(work_type, 0);
        if (!object) return NULL;
        w = hki_py_body(object);
    }
    w->queue = q;
    w->handle = hki_py_ref(q->handle);
    w->source = -1;
    w->is_shared = !blocks;
    return w;
}

static void clear_work(hki_py_work *w)
{
    hki_py_clear(&w->result);
    hki_py_clear(&w->failure);
    hki_py_clear(&w->source_object);
    hki_py_clear(&w->handle);
}

void hki_py_work_put(hki_py_work *w)
{
    hki_py_queue *q = w->queue;
    if (!w->issuer || (w->keeps_operands && !w->is_pending)) release_operands(w);
    w->keeps_operands = false;
    if (!w->is_pending && !w->is_shared) {
        clear_work(w);
        w->status = HK_OK;
        w->result_form = w->result_items = 0;
        w->opaque.bits = 0;
        w->label = NULL;
        w->issuer = 0;
        w->integers.result = NULL;
        w->deferred = 0;
        w->sends = w->is_collective = w->is_staged = w->must_be_exact = w->is_copied_back = false;
        if (!q->spare) return (void)(q->spare = w);
    }
    Py_DecRef(hki_py_object(w));
}

static void work_dealloc(PyObject *self)
{
    clear_work(hki_py_body(self));
    hki_py_free(self);
}

bool hki_py_work_begin(hki_py_work *w)
{
    hki_py_queue *q = w->queue;
    if (!hki_py_record_call_site(q->comm, &q->is_open)) return false;
    if (HKI_UNLIKELY(!q->is_open)) {
        Py_DecRef(ASK_HANDLE(w, "refuse_call", NULL));
        return false;
    }
    Py_IncRef(hki_py_object(w));
    append(q, w);
    w->is_pending = w->is_in_call = true;
    w->number = q->calls;
    w->issuer = PyThread_get_thread_ident();
    set_claim(w, CLAIMED);
    return true;
}

/* ---- Waits */

bool hki_py_microseconds(PyObject *seconds, uint64_t *us)
{
    const double given = seconds == Py_None ? 1e30 : PyFloat_AsDouble(seconds) * 1e6;
    *us = given >= (double)HKI_NO_LIMIT_US ? FOREVER : given > 0 ? (uint64_t)given : 0;
    return given >= 0 || !PyErr_Occurred();
}

/* Calls `step(arg, limit_us)`, which returns 1 when it is done or -1 after an exception, until
 * `timeout_us` has passed. Returns the last result. Signal handlers run between the calls. */
static HKI_INLINED int wait_in_slices(int (*step)(void *, uint64_t), void *arg, uint64_t timeout_us)
{
    const uint64_t end_us = timeout_us == FOREVER ? FOREVER : hki_now_us() + timeout_us;
    int state = step(arg, hki_min(timeout_us, SLICE_US));
    if (HKI_LIKELY(state)) return state;
    for (uint64_t slice_us = 0, now_us; !state && (now_us = hki_now_us()) < end_us;) {
        if (PyErr_CheckSignals()) return -1;
        if (!slice_us) {
            const int64_t is_main = hki_py_take_number(HKI_PY_HOOK("is_main_thread", NULL));
            if (is_main < 0) return -1;
            slice_us = is_main ? SLICE_US : FOREVER;
        }
        const int64_t others = end_us == FOREVER
                                   ? hki_py_take_number(HKI_PY_HOOK("other_threads", NULL))
                                   : HKI_ANY_THREADS;
        if (others < 0) return -1;
        hki_wait_others = (hki_other_threads)others;
        state = step(arg, hki_min(slice_us, end_us == FOREVER ? FOREVER : end_us - now_us));
        hki_wait_others = HKI_ANY_THREADS;
        hk_python_check_interrupt(false); /* it runs in the handler of a pending signal */
    }
    return state;
}

static int wait_step(void *work, uint64_t limit_us)
{
    hki_py_work *w = work;
    if (!w->is_pending || !is_usable(w)) return 1;
    if (HKI_UNLIKELY(w->claim)) {
        set_claim(w, CONTENDED);
        PyThreadState *thread = hki_py_release_if(true);
        hki_futex_wait(&w->claim, CONTENDED, limit_us);
        hki_py_acquire(thread);
        return !w->is_pending;
    }
    set_claim(w, CLAIMED);
    hk_status status = w->spins ? hk_wait_for(&w->request, 0) : HK_OK;
    if (w->request) {
        PyThreadState *thread = hki_py_release_if(true);
        status = hk_wait_for(&w->request, limit_us);
        hki_py_acquire(thread);
    }
    return hki_py_work_end(w, status) ? !w->is_pending : -1;
}

static bool note_interrupt(void)
{
    if (PyErr_ExceptionMatches(PyExc_KeyboardInterrupt)) hk_python_interrupt();
    return false;
}

bool hki_py_is_interrupted(void) { return PyErr_CheckSignals() && !note_interrupt(); }

static bool outlast(hki_py_work *w, uint64_t timeout_us)
{
    return wait_in_slices(wait_step, w, timeout_us) >= 0 || note_interrupt();
}

static PyObject *outcome(hki_py_work *w, PyObject *seconds)
{
    if (HKI_UNLIKELY(w->is_pending)) return ASK_HANDLE(w, "expire", "(O)", seconds);
    if (HKI_LIKELY(!w->status)) return hki_py_ref(w->result ? w->result : Py_None);
    return w->failure || describe_failure(w) ? ASK_HANDLE(w, "fail", "(O)", w->failure) : NULL;
}

static bool block_on(hki_py_work *w, uint64_t timeout_us)
{
    w->waiter = PyThread_get_thread_ident();
    const bool is_intact = outlast(w, timeout_us);
    w->waiter = 0;
    return is_intact;
}

static PyObject *wait_for(hki_py_work *w, PyObject *seconds)
{
    uint64_t timeout_us;
    if (w->is_pending && !(hki_py_microseconds(seconds, &timeout_us) && block_on(w, timeout_us)))
        return NULL;
    w->is_returned = !w->is_pending;
    return outcome(w, seconds);
}

PyObject *hki_py_work_wait(hki_py_work *w) { return wait_for(w, Py_None); }

typedef struct work_set {
    PyObject *tuple;
    ptrdiff_t n, found;
    hki_py_work **claimed;
    size_t nclaimed;
} work_set;

static hki_py_work *work_at(const work_set *set, ptrdiff_t i)
{
    return hki_py_body(PyTuple_GetItem(set->tuple, i));
}

static bool is_any_over(void *arg)
{
    const work_set *set = arg;
    for (size_t i = 0; i < set->nclaimed; i++)
        if (hki_task_over(set->claimed[i]->request)) return true;
    return false;
}

/* Like hk_wait_any, with a limit. Releases the GIL. All communicators have the same engine. */
static void wait_for_claimed(work_set *set, uint64_t limit_us)
{
    hki_engine *e = set->claimed[0]->queue->comm->engine;
    PyThreadState *thread = hki_py_release_if(true);
    hki_lock_take(&e->lock);
    hki_progress_enter(e);
    for (size_t i = 0; i < set->nclaimed; i++)
        set->claimed[i]->request->record.awaited_us = HKI_AWAITED_NOW;
    hk_request **requests = hki_wait_others ? hki_alloc(set->nclaimed * sizeof(void *)) : NULL;
    hki_blocking_wait wait = {.requests = requests};
    for (; requests && wait.n < set->nclaimed; wait.n++)
        requests[wait.n] = set->claimed[wait.n]->request;
    hki_blocking_wait_begin(e, &wait, limit_us);
    hki_engine_wait(e, is_any_over, set, limit_us == FOREVER ? FOREVER : hki_now_us() + limit_us);
    hki_blocking_wait_end(e, &wait);
    hki_free(requests);
    const uint64_t now_us = hki_now_us();
    for (size_t i = 0; i < set->nclaimed; i++)
        set->claimed[i]->request->record.awaited_us = now_us;
    hki_lock_give(&e->lock);
    hki_py_acquire(thread);
}

/* Looks for a finished work that no wait has returned. Returns as a step of wait_in_slices. */
static int find_finished(work_set *set)
{
    bool is_active = false;
    for (ptrdiff_t i = 0; i < set->n; i++) {
        hki_py_work *w = work_at(set, i);
        if (w->is_returned) continue;
        is_active = true;
        if (w->is_pending && is_over(w) && !poll_work(w)) return -1;
        if (w->is_pending && is_usable(w)) continue;
        set->found = i;
        return 1;
    }
    return !is_active;
}

static int wait_any_step(void *arg, uint64_t limit_us)
{
    work_set *set = arg;
    const int state = find_finished(set);
    if (state) return state;
    set->nclaimed = 0;
    for (ptrdiff_t i = 0; i < set->n; i++) {
        hki_py_work *w = work_at(set, i);
        if (w->is_returned) continue;
        if (w->claim || !w->is_pending) {
            limit_us = hki_min(limit_us, SHARED_SLICE_US);
            continue;
        }
        set_claim(w, CLAIMED);
        w->waiter = PyThread_get_thread_ident();
        set->claimed[set->nclaimed++] = w;
    }
    if (set->nclaimed) {
        wait_for_claimed(set, limit_us);
    } else {
        PyThreadState *thread = hki_py_release_if(true);
        static _Atomic uint32_t never;
        hki_futex_wait(&never, 0, limit_us);
        hki_py_acquire(thread);
    }
    for (size_t i = 0; i < set->nclaimed; i++) {
        set->claimed[i]->waiter = 0;
        set_claim(set->claimed[i], UNCLAIMED);
    }
    return find_finished(set);
}

/* Reads (works, seconds or None). Release set->tuple after a failure too. */
static bool read_set(work_set *set, PyObject *arguments, const char *call, PyObject **seconds,
                     uint64_t *timeout_us)
{
    PyObject *works;
    if (!PyArg_ParseTuple(arguments, "OO", &works, seconds) ||
        !(set->tuple = PySequence_Tuple(works)))
        return false;
    set->n = PyTuple_Size(set->tuple);
    for (ptrdiff_t i = 0; i < set->n; i++)
        if (Py_TYPE(hki_py_object(work_at(set, i))) != work_type)
            return PyErr_Format(
                hki_py_state.invalid,
                "%s: works[%zd] is no Work: pass results of calls with async_op=True", call, i);
    return hki_py_microseconds(*seconds, timeout_us);
}

PyObject *hki_py_wait_all(PyObject *module, PyObject *arguments)
{
    HKI_PY_GUARD;
    work_set set = {0};
    PyObject *seconds = NULL;
    uint64_t left_us = FOREVER;
    PyObject *results = read_set(&set, arguments, "wait_all", &seconds, &left_us) ? PyList_New(0)
                                                                                  : NULL;
    const uint64_t end_us = left_us == FOREVER ? FOREVER : hki_now_us() + left_us;
    for (ptrdiff_t i = 0; results && i < set.n; i++) {
        hki_py_work *w = work_at(&set, i);
        if (end_us != FOREVER) left_us = end_us - hki_min(end_us, hki_now_us());
        if ((w->is_pending && !block_on(w, left_us)) ||
            !hki_py_append(results, outcome(w, seconds)))
            hki_py_clear(&results);
    }
    if (results && hki_py_is_interrupted()) hki_py_clear(&results);
    for (ptrdiff_t i = 0; results && i < set.n; i++)
        work_at(&set, i)->is_returned = true;
    Py_DecRef(set.tuple);
    return results;
}

static PyObject *wait_any(work_set *set, PyObject *seconds, uint64_t timeout_us)
{
    const int state = wait_in_slices(wait_any_step, set, timeout_us);
    if (state < 0) return note_interrupt(), NULL;
    if (!state) return ASK_HANDLE(work_at(set, 0), "expire", "(O)", seconds);
    if (set->found < 0) return hki_py_ref(Py_None);
    if (hki_py_is_interrupted()) return NULL;
    PyObject *result = wait_for(work_at(set, set->found), seconds);
    Py_DecRef(result);
    return result ? PyLong_FromLongLong(set->found) : NULL;
}

PyObject *hki_py_wait_any(PyObject *module, PyObject *arguments)
{
    HKI_PY_GUARD;
    PyObject *seconds;
    uint64_t timeout_us = FOREVER;
    work_set set = {.found = -1};
    if (!read_set(&set, arguments, "wait_any", &seconds, &timeout_us))
        return Py_DecRef(set.tuple), NULL;
    hki_py_work *few[FEW_WORKS];
    const bool is_few = set.n <= FEW_WORKS;
    set.claimed = is_few ? few : hki_alloc_unset((size_t)set.n * sizeof(void *));
    PyObject *index = set.claimed ? wait_any(&set, seconds, timeout_us) : PyErr_NoMemory();
    if (!is_few) hki_free(set.claimed);
    Py_DecRef(set.tuple);
    return index;
}

/* ---- Methods of a work */

static PyObject *work_wait(PyObject *self, PyObject *const *arguments, ptrdiff_t n,
                           PyObject *keywords)
{
    HKI_PY_GUARD;
    if (keywords && PyTuple_Size(keywords)) {
        n += PyTuple_Size(keywords);
        if (PyUnicode_CompareWithASCIIString(PyTuple_GetItem(keywords, 0), "timeout")) n = 2;
    }
    if (n > 1) return PyErr_Format(PyExc_TypeError, "wait() takes only a timeout");
    return wait_for(hki_py_body(self), n ? arguments[0] : Py_None);
}

static PyObject *work_test(PyObject *self, PyObject *unused)
{
    HKI_PY_GUARD;
    hki_py_work *w = hki_py_body(self);
    return poll_work(w) ? PyBool_FromLong(!w->is_pending) : NULL;
}

static PyObject *work_result(PyObject *self, void *unused)
{
    HKI_PY_GUARD;
    hki_py_work *w = hki_py_body(self);
    if (!poll_work(w)) return NULL;
    if (!w->is_pending) return outcome(w, Py_None);
    hki_py_raise(hki_py_state.invalid, (hki_py_context){w->queue->rank, "Work.result"},
                 "the operation has not finished: call wait()");
    return NULL;
}

static PyObject *work_outlast(PyObject *self, PyObject *seconds)
{
    HKI_PY_GUARD;
    hki_py_work *w = hki_py_body(self);
    uint64_t timeout_us;
    if (!hki_py_microseconds(seconds, &timeout_us) || !outlast(w, timeout_us)) return NULL;
    return PyBool_FromLong(!w->is_pending);
}

/* ---- Methods of a queue */

PyObject *hki_py_queue_new(PyObject *module, PyObject *arguments)
{
    HKI_PY_GUARD;
    hki_py_queue q = {0};
    if (!PyArg_ParseTuple(arguments, "OKO", &q.handle, &q.comm, &q.requests)) return NULL;
    if ((q.is_open = q.comm != NULL)) {
        q.rank = hk_comm_rank(q.comm);
        q.ranks = hk_comm_ranks(q.comm);
        /* With more ranks than CPUs, it would take a time slice of another rank. */
        q.spins = q.ranks == 1 || !q.comm->routes.shape.oversubscribed;
        hki_lock_take(&q.comm->engine->lock);
        q.comm->tasks.flags |= HK_TOOL_OWN_EVENTS; /* see order.h */
        hki_lock_give(&q.comm->engine->lock);
    }
    hki_py_forget_call_site();
    PyObject *object = PyType_GenericAlloc(queue_type, 0);
    if (object) *(hki_py_queue *)hki_py_body(object) = q;
    return object;
}

static PyObject *queue_pending(PyObject *self, PyObject *unused)
{
    HKI_PY_GUARD;
    PyObject *list = PyList_New(0);
    for (hki_py_work *w = ((hki_py_queue *)hki_py_body(self))->first; list && w; w = w->next) {
        w->is_shared = true;
        if (PyList_Append(list, hki_py_object(w))) hki_py_clear(&list);
    }
    return list;
}

static PyObject *queue_record_call_site(PyObject *self, PyObject *unused)
{
    HKI_PY_GUARD;
    hki_py_queue *q = hki_py_body(self);
    return hki_py_record_call_site(q->comm, &q->is_open) ? hki_py_ref(Py_None) : NULL;
}

/* Returns how many operations have succeeded, whoever issued them. */
static PyObject *queue_completed(PyObject *self, PyObject *unused)
{
    HKI_PY_GUARD;
    const hki_py_queue *q = hki_py_body(self);
    if (!q->is_open || hki_comm_usable(q->comm)) return PyLong_FromLongLong(0);
    hki_lock_take(&q->comm->engine->lock);
    const uint64_t count = q->comm->tasks.operations;
    hki_lock_give(&q->comm->engine->lock);
    return PyLong_FromLongLong((long long)count);
}

static void close_queue(hki_py_queue *q)
{
    q->is_open = false;
    hki_py_staging_free_idle(q);
}

static PyObject *queue_close(PyObject *self, PyObject *unused)
{
    HKI_PY_GUARD;
    close_queue(hki_py_body(self));
    return hki_py_ref(Py_None);
}

static void queue_dealloc(PyObject *self)
{
    hki_py_queue *q = hki_py_body(self);
    close_queue(q);
    if (q->spare) Py_DecRef(hki_py_object(q->spare));
    hki_py_free(self);
}

bool hki_py_work_init(void)
{
#define MEMBER(name, type, owner, field)                                                           \
    {                                                                                              \
        name, type, sizeof(PyObject) + offsetof(owner, field), READONLY, NULL                      \
    }
    /* Handle treats a work like a Request, so it has that one's poll, outlast and attributes. */
    static PyMethodDef work_methods[] = {HKI_PY_FAST_METHOD("wait", work_wait),
                                         {"test", work_test, METH_NOARGS, NULL},
                                         {"poll", work_test, METH_NOARGS, NULL},
                                         {"outlast", work_outlast, METH_O, NULL},
                                         {0}};
    static PyMemberDef work_members[] = {
        MEMBER("source", T_OBJECT, hki_py_work, source_object),
        MEMBER("sends", T_BOOL, hki_py_work, sends),
        MEMBER("is_collective", T_BOOL, hki_py_work, is_collective),
        MEMBER("issuer", T_ULONG, hki_py_work, issuer),
        MEMBER("waiter", T_ULONG, hki_py_work, waiter),
        {0}};
    static PyGetSetDef work_properties[] = {{.name = "result", .get = work_result}, {0}};
    static PyMethodDef queue_methods[] = {
        {"pending", queue_pending, METH_NOARGS, NULL},
        {"record_call_site", queue_record_call_site, METH_NOARGS, NULL},
        {"completed", queue_completed, METH_NOARGS, NULL},
        {"close", queue_close, METH_NOARGS, NULL},
        {0}};
    static PyMemberDef queue_members[] = {MEMBER("spins", T_BOOL, hki_py_queue, spins), {0}};
    static PyGetSetDef no_properties[] = {{0}};
    if (!work_type)
        work_type = hki_py_new_type("hocket.Work", sizeof(hki_py_work), work_methods, work_members,
                                    work_properties, work_dealloc);
    if (work_type && !queue_type)
        queue_type = hki_py_new_type("hocket.Queue", sizeof(hki_py_queue), queue_methods,
                                     queue_members, no_properties, queue_dealloc);
    return queue_type != NULL;
}
