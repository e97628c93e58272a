/* SPDX-License-Identifier: Apache-2.0
 * Runs the state transitions of queue pairs in a thread. */
#include "net/ib/ib_worker.h"

#include "os/os.h"
#include "os/thread.h"

static int run_transition(hki_ib_transition *t)
{
    const hki_verbs *verbs = hki_verbs_load();
    t->attr.qp_state = HKI_IBV_QPS_RTR;
    const int error = verbs->modify_qp(
        t->qp, &t->attr,
        HKI_IBV_QP_STATE | HKI_IBV_QP_AV | HKI_IBV_QP_PATH_MTU | HKI_IBV_QP_DEST_QPN |
            HKI_IBV_QP_RQ_PSN | HKI_IBV_QP_MAX_DEST_RD_ATOMIC | HKI_IBV_QP_MIN_RNR_TIMER);
    if (error) return error;
    t->attr.qp_state = HKI_IBV_QPS_RTS;
    return verbs->modify_qp(t->qp, &t->attr,
                            HKI_IBV_QP_STATE | HKI_IBV_QP_SQ_PSN | HKI_IBV_QP_TIMEOUT |
                                HKI_IBV_QP_RETRY_CNT | HKI_IBV_QP_RNR_RETRY |
                                HKI_IBV_QP_MAX_QP_RD_ATOMIC);
}

static void *run(void *arg)
{
    hki_ib_worker *w = arg;
    pthread_mutex_lock(&w->lock);
    while (!w->stop) {
        hki_ib_transition *t = w->current = w->queue;
        if (!t) {
            pthread_cond_wait(&w->changed, &w->lock);
            continue;
        }
        w->queue = t->next;
        pthread_mutex_unlock(&w->lock);
        const int error = run_transition(t);
        pthread_mutex_lock(&w->lock);
        w->current = NULL;
        atomic_store(&t->result, error < 0 ? EIO : error);
        pthread_cond_broadcast(&w->changed);
        hki_bell_ring(w->doorbell, w->doorbell_name);
    }
    pthread_mutex_unlock(&w->lock);
    return NULL;
}

int hki_ib_worker_start(hki_ib_worker *w)
{
    *w = (hki_ib_worker){.lock = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER};
    w->doorbell = hki_bell_open(w->doorbell_name);
    if (w->doorbell < 0) return w->doorbell;
    const int error = hki_thread_start(&w->thread, run, w);
    w->started = !error;
    return error;
}

void hki_ib_worker_stop(hki_ib_worker *w)
{
    pthread_mutex_lock(&w->lock);
    w->stop = true;
    pthread_cond_broadcast(&w->changed);
    pthread_mutex_unlock(&w->lock);
    if (w->started) pthread_join(w->thread, NULL);
    hki_close(w->doorbell);
}

/* Returns the link that points to a transition, or else the end of the queue. */
static hki_ib_transition **find(hki_ib_worker *w, const hki_ib_transition *t)
{
    hki_ib_transition **at = &w->queue;
    while (*at && *at != t)
        at = &(*at)->next;
    return at;
}

void hki_ib_worker_submit(hki_ib_worker *w, hki_ib_transition *t)
{
    t->next = NULL;
    atomic_store(&t->result, HKI_IB_PENDING);
    pthread_mutex_lock(&w->lock);
    *find(w, t) = t;
    pthread_cond_broadcast(&w->changed);
    pthread_mutex_unlock(&w->lock);
}

void hki_ib_worker_cancel(hki_ib_worker *w, const hki_ib_transition *t)
{
    pthread_mutex_lock(&w->lock);
    hki_ib_transition **at = find(w, t);
    if (*at) *at = t->next;
    while (w->current == t)
        pthread_cond_wait(&w->changed, &w->lock);
    pthread_mutex_unlock(&w->lock);
}
