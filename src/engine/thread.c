/* SPDX-License-Identifier: Apache-2.0
 *
 * The progress thread of an engine. It makes progress like a waiting caller, but only while no
 * caller waits and some operation is unfinished. Otherwise it sleeps. If there are ranks on other
 * hosts, it wakes a few times a second: they may ask whether this rank is alive, and it looks after
 * them for those that wait. */
#include "engine/engine.h"

#include "os/os.h"

#include <signal.h>

#define ANSWER_US 200000
/* Waking the thread costs more than a small operation, and on a bound core it then competes with a
 * caller that waits anyway. So while the program waits right after each request, the thread polls
 * at this interval instead. The first request that it finds abandoned ends that. */
#define POLL_US 500

static bool stands_by(void *arg)
{
    return hki_progress_relieved(arg) || hki_progress_caller_returns(arg);
}

static void *body(void *arg)
{
    hki_engine *e = arg;
    uint32_t handovers = 0;
    hki_lock_take(&e->lock);
    while (!e->thread.stop) {
        if (!stands_by(e)) {
            e->thread.lazy = false;
            hki_engine_wait_idle(e, stands_by);
            continue;
        }
        e->thread.polling = e->thread.lazy &&
                            (handovers != e->thread.handovers || !hki_progress_relieved(e));
        handovers = e->thread.handovers;
        const uint32_t seen = atomic_load(&e->thread.work);
        const uint64_t rest_us = e->thread.polling ? POLL_US : e->ends ? ANSWER_US : UINT64_MAX;
        e->thread.resting = true;
        hki_lock_give(&e->lock);
        hki_futex_wait(&e->thread.work, seen, rest_us);
        hki_lock_take(&e->lock);
        e->thread.resting = false;
        if (!e->ends || e->waiting_callers) continue;
        if (e->thread.polling && hki_now_us() < e->check_us) continue;
        hki_engine_pump(e);
        hki_engine_check(e, hki_now_us());
    }
    hki_lock_give(&e->lock);
    return NULL;
}

/* Signals are for the program's own threads. */
bool hki_progress_start(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    if (e->thread.started) return true;
    sigset_t all, old;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    e->thread.started = pthread_create(&e->thread.id, NULL, body, e) == 0;
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    return e->thread.started;
}

void hki_progress_stop(hki_engine *e)
{
    if (!e->thread.started) return;
    hki_lock_take(&e->lock);
    e->thread.stop = true;
    hki_lock_give(&e->lock);
    hki_progress_poke(e);
    pthread_join(e->thread.id, NULL);
    e->thread.started = false;
}

uint64_t hki_progress_cpu_ns(const hki_engine *e)
{
    return e->thread.started ? hki_cpu_ns_of(e->thread.id) : 0;
}
