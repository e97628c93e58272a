/* SPDX-License-Identifier: Apache-2.0
 * Runs the state transitions of queue pairs in a thread. */
#include "net/ib/ib_worker.h"

#include "os/os.h"
#include "os/thread.h"

#include <time.h>

enum { MIN_ATTEMPTS = 3, PAUSE_US = 10000, DEFAULT_TIMEOUT = 20 };

static int run_transition(hki_ib_transition *t)
{
    const hki_verbs *verbs = hki_verbs_load();
    if (hki_ib_is_roce(&t->source->port)) {
        const int index = hki_ib_find_gid(t->qp->context, &t->source->port, &t->source->gid,
                                          t->attr.ah_attr.grh.sgid_index);
        if (index < 0) return ENODATA; /* as from the kernel, if it moves after this lookup */
        t->attr.ah_attr.grh.sgid_index = (uint8_t)index;
    }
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

/* Returns whether a transition gets another attempt, and sets its time. */
static bool schedule_retry(hki_ib_transition *t, int error)
{
    if (t->attr.qp_state == HKI_IBV_QPS_RTS || (error != ETIMEDOUT && error != ENODATA))
        return false;
    const uint64_t now_us = hki_now_us();
    const uint64_t timeout_us = UINT64_C(4)
                                << (t->attr.timeout ? t->attr.timeout : DEFAULT_TIMEOUT);
    if (!t->attempts++) t->deadline_us = now_us + timeout_us * (t->attr.retry_cnt + 1U);
    t->retry_us = hki_now_ns() / 1000 + (uint64_t)t->attempts * PAUSE_US;
    return t->attempts < MIN_ATTEMPTS || now_us < t->deadline_us;
}

/* The queue is sorted by retry_us, so first attempts precede all retries. */
static void enqueue(hki_ib_worker *w, hki_ib_transition *t)
{
    hki_ib_transition **at = &w->queue;
    while (*at && (*at)->retry_us <= t->retry_us)
        at = &(*at)->next;
    t->next = *at;
    *at = t;
}

static void *run(void *arg)
{
    hki_ib_worker *w = arg;
    pthread_mutex_lock(&w->lock);
    while (!w->stop) {
        hki_ib_transition *t = w->queue;
        if (!t) {
            pthread_cond_wait(&w->changed, &w->lock);
            continue;
        }
        if (hki_now_ns() / 1000 < t->retry_us) {
            const struct timespec until = {(time_t)(t->retry_us / 1000000),
                                           (long)(t->retry_us % 1000000 * 1000)};
            pthread_cond_timedwait(&w->changed, &w->lock, &until);
            continue;
        }
        w->current = t;
        w->queue = t->next;
        pthread_mutex_unlock(&w->lock);
        const int error = run_transition(t);
        pthread_mutex_lock(&w->lock);
        w->current = NULL;
        if (!t->cancelled && schedule_retry(t, error))
            enqueue(w, t);
        else
            atomic_store(&t->result, error < 0 ? EIO : error);
        pthread_cond_broadcast(&w->changed);
        hki_bell_ring(w->doorbell, w->doorbell_name);
    }
    pthread_mutex_unlock(&w->lock);
    return NULL;
}

int hki_ib_worker_start(hki_ib_worker *w)
{
    *w = (hki_ib_worker){.lock = PTHREAD_MUTEX_INITIALIZER};
    pthread_condattr_t attr;
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC); /* that of hki_now_ns and retry_us */
    pthread_cond_init(&w->changed, &attr);
    pthread_condattr_destroy(&attr);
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

void hki_ib_worker_submit(hki_ib_worker *w, hki_ib_transition *t)
{
    atomic_store(&t->result, HKI_IB_PENDING);
    pthread_mutex_lock(&w->lock);
    enqueue(w, t);
    pthread_cond_broadcast(&w->changed);
    pthread_mutex_unlock(&w->lock);
}

void hki_ib_worker_cancel(hki_ib_worker *w, hki_ib_transition *t)
{
    pthread_mutex_lock(&w->lock);
    t->cancelled = true;
    hki_ib_transition **at = &w->queue;
    while (*at && *at != t)
        at = &(*at)->next;
    if (*at) *at = t->next;
    while (w->current == t)
        pthread_cond_wait(&w->changed, &w->lock);
    pthread_mutex_unlock(&w->lock);
}
