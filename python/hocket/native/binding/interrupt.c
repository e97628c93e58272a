/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/interrupt.h"

#include "comm/comm.h"
#include "binding/order.h"
#include "os/os.h"
#include "task/input_copy.h"

#define TRANSFER_US 1000000
#define RETRY_US 1000

typedef struct interrupted_call {
    hki_py_work *work;
    bool is_cancelled;
} interrupted_call;

static bool is_over(void *request) { return hki_task_over(request); }

/* Returns whether the task has let go of its array. It may finish other tasks. */
static bool let_go(interrupted_call *call, hk_request *t)
{
    if (t->kind == HKI_TASK_RECV) return call->is_cancelled = hki_p2p_cancel(t);
    if (t->p2p == HKI_P2P_NEW) return false; /* an earlier call has yet to write its array */
    return t->owns_input || !t->in_bytes || call->work->operands[HKI_PY_IN].staging ||
           hki_input_copy_detach(t);
}

static bool all_let_go(interrupted_call *call)
{
    hk_request *request = call->work->request;
    if (request->finished) return true;
    if (request->kind != HKI_TASK_GROUP) return let_go(call, request);
    hk_request *receive = NULL;
    bool all = true;
    for (hk_request *t = request->prev; t; t = t->prev)
        if (t->group == request && t->kind == HKI_TASK_RECV)
            receive = t;
        else if (t->group == request)
            all &= let_go(call, t);
    return (!receive || let_go(call, receive)) && all;
}

bool hki_py_interrupt_messages(hki_py_work *w)
{
    hk_comm *comm = w->queue->comm;
    if (w->claim || !w->request || hki_comm_usable(comm)) return false;
    interrupted_call call = {.work = w};
    hki_engine *e = comm->engine;
    hki_py_work_claim(w);
    PyThreadState *thread = hki_py_release_if(true);
    hki_lock_take(&e->lock);
    hki_progress_enter(e);
    bool is_free;
    for (const uint64_t end_us = hki_now_us() + TRANSFER_US;
         !(is_free = all_let_go(&call)) && hki_now_us() < end_us;)
        hki_engine_wait(e, is_over, w->request, hki_now_us() + RETRY_US);
    hki_comm_handle_fault(comm);
    hki_progress_need(e);
    hki_lock_give(&e->lock);
    hk_status status = HK_OK;
    if (!is_free) {
        hk_comm_abort(comm);
        status = hk_wait(&w->request);
    }
    hki_py_acquire(thread);
    hki_py_order_forget(w, &w->operands[HKI_PY_OUT]);
    w->label = NULL;
    hki_py_order_forget(w, &w->operands[HKI_PY_IN]);
    PyObject *error[3];
    PyErr_Fetch(&error[0], &error[1], &error[2]);
    int is_done;
    hki_py_work_end(w, w->request ? hk_test(&w->request, &is_done) : status);
    PyErr_Restore(error[0], error[1], error[2]);
    return call.is_cancelled;
}

void hki_py_interrupt_put_back(hki_py_queue *q, const void *data, size_t count, hk_dtype dtype,
                               int source, int tag)
{
    if (!q->is_open || hki_comm_usable(q->comm)) return;
    const hki_signature receive = {.dtype = (uint8_t)dtype,
                                   .root = source,
                                   .tag = tag,
                                   .count = count};
    hki_tasks *tasks = &q->comm->tasks;
    hki_lock_take(&tasks->engine->lock);
    const bool is_lost = !hki_is_broken(tasks) && !hki_p2p_put_back(tasks, &receive, data);
    hki_comm_handle_fault(q->comm);
    hki_lock_give(&tasks->engine->lock);
    if (is_lost) hk_comm_abort(q->comm);
}
