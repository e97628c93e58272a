/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides when unfinished work wakes the progress thread. A wakeup costs more than a small
 * operation, and on a bound core the thread then competes with a caller that waits anyway. So while
 * callers return promptly for their requests, handovers are lazy: the thread polls instead. */
#include "engine/engine.h"

#include "os/os.h"

#define PROMPT_US 50                   /* a caller that is back within this time has not left */
#define LARGE_BYTES ((size_t)64 << 10) /* above this, a late start loses much overlap */
#define LARGE_STREAK 4
#define MAX_BACKOFF 6
#define SAMPLE_EVERY 61 /* lazy handovers of small requests, which cannot afford the clock */
#define LONG_BATCH 64   /* prompt returns that count as a batch */

static hki_predictor *predictor(hki_handover *h) { return &h->predictors[h->large]; }

static uint32_t required_streak(hki_handover *h)
{
    return (h->large ? LARGE_STREAK : 1U) << predictor(h)->backoff;
}

/* A prediction that fails soon needs a longer streak the next time. */
static void caller_is_late(hki_progress *thread)
{
    hki_handover *h = &thread->handover;
    hki_predictor *p = predictor(h);
    if (thread->lazy)
        p->backoff = p->streak < 2 * required_streak(h) + SAMPLE_EVERY * !h->large
                         ? hki_min(p->backoff + 1, MAX_BACKOFF)
                         : 0;
    p->streak = h->returns = 0;
    h->late = true;
    thread->lazy = false;
}

static void end_batch(hki_handover *h)
{
    hki_predictor *p = predictor(h);
    if (!h->late && p->streak < UINT32_MAX) p->streak++;
    h->late = false;
    h->returns = 0;
}

uint64_t hki_progress_cpu_ns(const hki_engine *e)
{
    return e->thread.started ? hki_cpu_ns_of(e->thread.id) : 0;
}

/* Returns how long the caller was away, less the time in which the thread may have preempted it. */
static uint64_t away_us(const hki_engine *e)
{
    const hki_handover *h = &e->thread.handover;
    const uint64_t us = hki_now_us() - h->left_us;
    if (us < PROMPT_US || !h->thread_cpu_ns) return us;
    return us - hki_min(us, (hki_progress_cpu_ns(e) - h->thread_cpu_ns) / 1000);
}

void hki_progress_enter(hki_engine *e)
{
    hki_handover *h = &e->thread.handover;
    if (HKI_LIKELY(!h->left_us)) return;
    if (away_us(e) >= PROMPT_US) {
        caller_is_late(&e->thread);
    } else if (++h->returns == LONG_BATCH) {
        h->late = false;
        end_batch(h);
        e->thread.lazy = predictor(h)->streak >= required_streak(h);
    }
    h->left_us = 0;
}

void hki_progress_request(hki_engine *e, size_t bytes)
{
    hki_handover *h = &e->thread.handover;
    if (!e->unfinished) {
        if (h->open) end_batch(h);
        h->open = h->large = h->late = false;
    }
    h->large |= bytes > LARGE_BYTES;
    e->thread.lazy = predictor(h)->streak >= required_streak(h);
}

bool hki_progress_relieved(void *arg)
{
    hki_engine *e = arg;
    return e->thread.stop || e->waiting_callers ||
           (!e->unfinished && !e->called && !hki_engine_unsent(e));
}

static void wake_thread(hki_engine *e)
{
    atomic_fetch_add(&e->thread.work, 1);
    hki_futex_wake(&e->thread.work, false);
}

static inline void hand_over(hki_engine *e, bool after_poll)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    hki_progress *thread = &e->thread;
    hki_handover *h = &thread->handover;
    if (HKI_UNLIKELY(thread->deferred)) {
        thread->deferred = false;
        return;
    }
    if (!thread->started || hki_progress_relieved(e)) return;
    h->open = true;
    thread->handovers++;
    if (HKI_LIKELY(thread->lazy && thread->polling && !h->large &&
                   thread->handovers % SAMPLE_EVERY))
        return;
    const bool wakes = thread->resting && !(thread->lazy && thread->polling);
    h->thread_cpu_ns = wakes || !(thread->lazy || after_poll) ? hki_progress_cpu_ns(e) : 0;
    h->left_us = hki_now_us();
    if (!wakes) return;
    wake_thread(e);
    if (after_poll) thread->resting = false; /* many more polls may pass until it gets a CPU */
}

bool hki_progress_defer(hki_engine *e)
{
    if (HKI_LIKELY(!hki_credit_is_low(&e->credit)) || e->unfinished) return false;
    e->thread.defers = true;
    return e->thread.deferred = e->thread.started && !e->thread.rests_for_ever;
}

void hki_progress_need(hki_engine *e) { hand_over(e, false); }
void hki_progress_need_after_poll(hki_engine *e) { hand_over(e, true); }

void hki_progress_need_now(hki_engine *e)
{
    e->thread.lazy = e->thread.deferred = false;
    hki_progress_need(e);
}

void hki_progress_poke(hki_engine *e)
{
    wake_thread(e);
    hki_bell_ring(e->bell, e->bell_name);
}

bool hki_progress_caller_returns(hki_engine *e)
{
    hki_handover *h = &e->thread.handover;
    if (!e->thread.lazy) return false;
    const uint64_t now_us = hki_now_us();
    if (!h->left_us) {
        h->left_us = now_us;
        h->thread_cpu_ns = 0;
    }
    if (now_us - h->left_us < PROMPT_US) return true;
    caller_is_late(&e->thread);
    return false;
}
