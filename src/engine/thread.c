/* SPDX-License-Identifier: Apache-2.0
 *
 * The progress thread of an engine. It makes progress like a waiting caller, but only while no
 * caller waits and some operation is unfinished. Otherwise it sleeps. If there are ranks on other
 * hosts, it wakes a few times a second: they may ask whether this rank is alive, and it looks after
 * them for those that wait. */
#include "engine/engine.h"

#include "os/os.h"
#include "os/thread.h"

#define ANSWER_US 200000
#define POLL_US 500    /* between two looks for abandoned requests, while handovers are lazy */
#define MAX_POLL_US 4000 /* the same once they have been lazy for long */
#define RECHECK_US 20  /* for a caller that has just left to come back */
#define BUSY_POLLS 8   /* polls that may pass while a caller holds the lock */
#define DRAIN_US 20000 /* between two looks for buffered sends, unless some have just arrived */

static bool stands_by(void *arg)
{
    return hki_progress_relieved(arg) || hki_progress_caller_returns(arg);
}

/* A sender on another host refills its FIFO a round trip after it was drained. */
static uint64_t next_drain_us(const hki_engine *e, uint64_t last_us, bool drained)
{
    if (drained) return RECHECK_US;
    return e->ends ? hki_min(4 * last_us, DRAIN_US) : DRAIN_US;
}

/* Each look preempts a caller on a bound core, so they get rarer while it keeps returning. */
static uint64_t poll_us(uint64_t polling_since_us)
{
    return hki_min(hki_max((hki_now_us() - polling_since_us) / 2, POLL_US), MAX_POLL_US);
}

static uint64_t rest_us(hki_engine *e, uint64_t interval_us, uint64_t drain_us)
{
    if (e->thread.polling)
        return hki_progress_relieved(e) ? hki_min(interval_us, drain_us) : RECHECK_US;
    if (e->buffered_sends) return drain_us;
    return e->ends || e->thread.defers ? ANSWER_US : UINT64_MAX;
}

/* A caller that holds the lock makes progress itself, and would have to wake this thread. */
static void rest(hki_engine *e, uint64_t us, uint64_t interval_us)
{
    const uint32_t seen = atomic_load(&e->thread.work);
    const int polls = e->thread.polling ? BUSY_POLLS : 1;
    bool locked = false;
    e->thread.resting = true;
    e->thread.rests_for_ever = us == UINT64_MAX;
    e->thread.defers = false;
    hki_lock_give(&e->lock);
    for (int k = 0; k < polls && !locked; k++, us = interval_us) {
        hki_futex_wait(&e->thread.work, seen, us);
        locked = hki_lock_try(&e->lock);
    }
    while (!locked && hki_workers_are_busy(&e->workers)) { /* asking for the lock stops them */
        hki_futex_wait(&e->thread.work, atomic_load(&e->thread.work), MAX_POLL_US);
        locked = hki_lock_try(&e->lock);
    }
    if (!locked) hki_lock_take(&e->lock);
    e->thread.resting = e->thread.rests_for_ever = false;
}

/* Returns whether any buffered send was taken. */
static bool serve_peers(hki_engine *e)
{
    if (e->waiting_callers || (e->thread.polling && hki_now_us() < e->check_us)) return false;
    if (e->ends) {
        hki_engine_pump(e);
        hki_engine_check(e, hki_now_us());
    }
    const uint64_t before = e->progress;
    hki_engine_drain(e);
    return e->progress != before;
}

static void *body(void *arg)
{
    hki_engine *e = arg;
    uint32_t handovers = 0;
    uint64_t drain_us = DRAIN_US, polling_since_us = 0;
    hki_lock_take(&e->lock);
    while (!e->thread.stop) {
        if (!stands_by(e)) {
            hki_engine_wait_idle(e, stands_by);
            polling_since_us = hki_now_us();
            continue;
        }
        if (!e->thread.polling) polling_since_us = hki_now_us();
        e->thread.polling = e->thread.lazy &&
                            (handovers != e->thread.handovers || !hki_progress_relieved(e));
        handovers = e->thread.handovers;
        const uint64_t interval_us = poll_us(polling_since_us);
        rest(e, rest_us(e, interval_us, drain_us), interval_us);
        drain_us = next_drain_us(e, drain_us, (e->ends || e->buffered_sends) && serve_peers(e));
    }
    hki_lock_give(&e->lock);
    return NULL;
}

bool hki_progress_start(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    if (e->thread.started) return true;
    e->thread.started = hki_thread_start(&e->thread.id, body, e) == 0;
    if (e->thread.started) pthread_getcpuclockid(e->thread.id, &e->recorder.progress_clock);
    return e->thread.started;
}

void hki_progress_stop(hki_engine *e)
{
    if (!e->thread.started) return;
    hki_lock_take(&e->lock);
    e->thread.stop = true;
    e->recorder.progress_clock = 0;
    hki_lock_give(&e->lock);
    hki_progress_poke(e);
    pthread_join(e->thread.id, NULL);
    e->thread.started = false;
}
