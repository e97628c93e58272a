/* SPDX-License-Identifier: Apache-2.0
 *
 * Waits for other ranks. Only this file spins, yields, sleeps and reads the clock for a wait.
 *
 * A wait spins first, then yields the CPU, then sleeps. If there is a CPU for every rank, a short
 * spin catches most messages. Otherwise spinning would keep the awaited rank off the CPU, so a wait
 * hardly spins and yields at once. Every sleep ends after 50 ms at the latest. Then the thread
 * checks time limits, dead peers and failure reports. Beside other threads, a long wait for a
 * request leaves all of this to them, and sleeps until the request is over. */
#include "engine/engine.h"

#include "diag/stats.h"
#include "os/os.h"

#define SLICE_MS 50
/* While data moves and no thread sleeps, time limits and peers are checked once in so many
 * rounds. */
#define CHECK_EVERY 4096
/* While data moves, a wait may exceed its limit by this. So a wait with a limit of 0 can finish a
 * message of 1 MiB. */
#define GRACE_US 100

typedef struct policy {
    uint32_t spins, yields;
    bool in_background;
    uint32_t yield_us; /* it goes on yielding until nothing has moved for this long */
} policy;
#define DRAIN_AFTER 4 /* yields: a buffered send that stays in its FIFO until then saves a copy */
#define POLL_US 20    /* the first sleep while hki_engine.polls; later ones grow */
#define POLL_MAX_US 500
#define STORE_VISIBLE_US 100 /* far longer than a store stays in the buffer of its CPU */
#define FUTEX_US 100
#define MAX_FUTEX_US 1000 /* while the caller makes a call in every FUTEX_US */
#define FUTEX_SLEEPS 8 /* until it waits for the lock after all */

/* With sockets each spin is a system call of about 0.3 us. 150 of them take 50 us, a little more
 * than a message over loopback. Over a slow link a message rarely arrives that early, and the wait
 * adapts. */
static policy policy_of(const hki_engine *e)
{
    return e->oversubscribed ? (policy){1, 50, false, e->ends ? 0 : HKI_YIELD_US / 2}
           : e->ends         ? (policy){150, 20, false, HKI_YIELD_US}
                             : (policy){200, 20, false, HKI_YIELD_US};
}

void hki_set_spins(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    e->spins = policy_of(e).spins;
    e->yields = e->oversubscribed ? 2 : 0; /* mostly the awaited rank has run after the first */
}

/* A rank that leaves waits until its last message was received. The other rank does not always ring
 * the bell for this, so it looks by itself, more and more rarely.
 * sleeps: so many before this one were in vain. */
static uint32_t slice_ms(const hki_engine *e, uint32_t sleeps, uint64_t give_up_us, uint64_t now)
{
    if (give_up_us <= now) return 0;
    const uint32_t most = e->paced ? 1 : e->draining ? sleeps + 1 : SLICE_MS;
    return (uint32_t)hki_min(hki_min(most, SLICE_MS), (give_up_us - now) / 1000 + 1);
}

/* Polls, and sleeps if nothing moved. Returns whether the whole slice passed without a wakeup.
 * *news: peers must be checked. */
static bool poll_and_sleep(hki_engine *e, bool (*done)(void *), void *arg, uint32_t sleeps,
                           uint64_t give_up_us, bool *news)
{
    const uint64_t before = e->progress;
    bool quiet = false;
    *news = e->ends;
    for (hki_end *end = e->ends; end; end = end->next)
        if (end->ops->prepare_to_sleep) end->ops->prepare_to_sleep(end);
    hki_engine_pump(e);
    hki_engine_drain(e);
    if (!done(arg) && e->progress == before) {
        e->sleeps++;
        e->sleepers++;
        const uint32_t round = e->wake_round;
        const int ms = (int)slice_ms(e, sleeps, give_up_us, hki_now_us());
        const bool polls = e->polls && ms;
        *news &= !polls;
        hki_lock_give(&e->lock);
        uint64_t ready[16];
        if (polls)
            hki_sleep_us(e->epoll, (uint32_t)hki_min(POLL_US + 4ull * sleeps, POLL_MAX_US));
        else
            quiet = !hki_epoll_wait(e->epoll, ready, HKI_COUNT(ready), ms);
        hki_lock_take(&e->lock);
        HKI_DEBUG_ASSERT(e->sleepers);
        e->sleepers--;
        HKI_DEBUG_ASSERT(round == e->wake_round || e->not_woken);
        if (round != e->wake_round) e->not_woken--;
        /* It rings on for those who are to wake and have not. What rang from outside concerns any:
         * it is done here. */
        if (hki_bell_clear(e->bell)) {
            quiet = false;
            if (e->not_woken) hki_bell_ring(e->bell, e->bell_name);
            hki_engine_pump(e);
            *news |= e->progress == before; /* it was for no message: a rank has failed or left */
        } else if (*news && !quiet) {
            hki_engine_pump(e);
            *news = !done(arg); /* otherwise the check would only delay the caller */
        }
    }
    return quiet && e->progress == before;
}

/* Sleeps until the bell rings, a socket is ready or the slice ends. It first sets `asleep` and then
 * checks once more, so that no message can arrive unnoticed in between. */
static void sleep_in_epoll(hki_engine *e, bool (*done)(void *), void *arg, uint32_t sleeps,
                           uint64_t give_up_us)
{
    hki_segment_head *h = hki_segment_head_of(e->segment->base);
    atomic_fetch_add(&h->asleep, 1);
    if (atomic_load(&h->fences))
        hki_fence_all();
    else
        /* A CPU may load what the pump reads before it stores. */
        atomic_thread_fence(memory_order_seq_cst);
    /* A writer that still relies on membarrier may have missed `asleep` while its own store was not
     * visible yet. A second poll, after the shortest slice, finds that message. */
    bool news, quiet = true;
    if (HKI_UNLIKELY(e->segment->unfenced_writers)) {
        const uint64_t soon_us = hki_min(give_up_us, hki_now_us() + STORE_VISIBLE_US);
        quiet = poll_and_sleep(e, done, arg, sleeps, soon_us, &news);
    }
    if (quiet) poll_and_sleep(e, done, arg, sleeps, give_up_us, &news);
    atomic_fetch_sub(&h->asleep, 1);
    const uint64_t now = hki_now_us();
    if (news || now >= e->check_us) hki_engine_check(e, now);
}

/* Calls made so far. */
static uint64_t calls_of(const hki_engine *e) { return e->recorder.record->header.now.calls; }

/* The progress thread beside a caller whose calls come one after another. To sleep in epoll would
 * let every message ring the bell, and to insist on the lock would make the caller wake somebody at
 * each call: it looks in now and then instead. */
static void sleep_on_futex(hki_engine *e, uint64_t us)
{
    hki_lock_give(&e->lock);
    const uint32_t work = atomic_load(&e->thread.work);
    for (int k = 0; k < FUTEX_SLEEPS; k++) {
        hki_futex_wait(&e->thread.work, work, us);
        if (hki_lock_try(&e->lock)) return;
    }
    hki_lock_take(&e->lock);
}

/* A caller whose calls are that dense makes progress itself, and each look preempts it. */
static uint64_t next_futex_us(uint64_t last_us, uint64_t calls)
{
    return last_us && calls * FUTEX_US > last_us ? hki_min(2 * last_us, MAX_FUTEX_US) : FUTEX_US;
}

/* Have the CPU, and the lock. */
static void yield_cpu(hki_engine *e)
{
    hki_lock_give(&e->lock);
    hki_yield();
    hki_lock_take(&e->lock);
}

/* Adapts the policy for the rest of a wait. If the last message arrived after the thread had slept,
 * it spins and yields half as much, down to an eighth. Otherwise twice as much. */
static void learn(policy *p, const policy *most, bool slept)
{
    p->spins = slept ? hki_max(p->spins / 2, most->spins / 8)
                     : hki_min(2 * p->spins + 1, most->spins);
    p->yields = slept ? hki_max(p->yields / 2, most->yields / 8)
                      : hki_min(2 * p->yields + 1, most->yields);
}

/* For an engine without credit. With sockets, even a few polls cost as much as the sleep. */
static policy least_of(const hki_engine *e, policy p)
{
    p.spins = e->ends ? 0 : p.spins / 8;
    p.yields = e->ends && !e->oversubscribed ? 0 : p.yields / 8;
    return p;
}

/* A caller's wait, as the flight recorder knows it. */
typedef enum recorded_wait { NOT_RECORDED, OF_ISSUER, OF_OTHER_THREAD } recorded_wait;

static void record_wait(hki_engine *e, recorded_wait *wait)
{
    if (!wait || *wait || hki_in_side_wait) return;
    *wait = hki_recorder_is_issuer(&e->recorder) ? OF_ISSUER : OF_OTHER_THREAD;
    hki_recorder_begin_wait(&e->recorder, *wait == OF_ISSUER, hki_now_ns());
}

/* The time between two messages, from the end of the spins. */
typedef struct gap {
    uint64_t begin_us; /* 0: the spins have not ended */
    uint32_t yield_us;
    bool slept;
} gap;

static void end_gap(hki_engine *e, const policy *p, gap *g)
{
    if (g->begin_us && !p->in_background)
        hki_credit_count(&e->credit, g->slept && hki_now_us() - g->begin_us > HKI_YIELD_US,
                         g->yield_us);
    *g = (gap){0};
}

typedef struct waiter {
    bool (*done)(void *);
    void *arg;
    uint64_t give_up_us;
    recorded_wait *recorded;
    const hki_completion *completion; /* NULL: it must make progress itself */
    uint64_t calls, passive_us; /* when it first gave up the lock: the calls, and a later time */
} waiter;

/* Returns whether a wait should leave progress to other threads. Call it before the lock is given
 * up. Two threads that make progress compete for the lock, and wake for each other's messages. */
static bool turns_passive(hki_engine *e, waiter *w)
{
    if (!w->completion) return false;
    if (!w->passive_us) {
        w->calls = calls_of(e);
        w->passive_us = hki_now_us() + w->completion->after_us;
    }
    return (e->waiting_callers > 1 || w->calls != calls_of(e)) && hki_now_us() >= w->passive_us &&
           hki_progress_start(e);
}

static bool wait_passively(hki_engine *e, const waiter *w)
{
    _Atomic uint32_t *word = w->completion->word;
    record_wait(e, w->recorded);
    e->waiting_callers--;
    hki_progress_need_now(e);
    for (uint64_t now; !w->done(w->arg) && (now = hki_now_us()) < w->give_up_us;) {
        atomic_store(word, 1);
        hki_lock_give(&e->lock);
        hki_futex_wait(word, 1, w->give_up_us == UINT64_MAX ? UINT64_MAX : w->give_up_us - now);
        hki_lock_take(&e->lock);
    }
    atomic_store(word, 0);
    e->waiting_callers++;
    return w->done(w->arg);
}

/* Yields once. Returns whether the time for yielding goes on. */
static bool yield_and_check(hki_engine *e, const gap *g, uint64_t give_up_us)
{
    yield_cpu(e);
    const uint64_t now = hki_now_us();
    if (now >= e->check_us) {
        /* A peer may have finished this operation, and then failed, during the yield. */
        hki_engine_pump(e);
        hki_engine_check(e, now);
    }
    return now < hki_min(g->begin_us + g->yield_us, give_up_us);
}

/* Moves everything until it is done. */
static bool drive(hki_engine *e, const policy most, waiter *w, gap *g)
{
    policy p = most;
    bool (*const done)(void *) = w->done;
    void *const arg = w->arg;
    const uint64_t give_up_us = w->give_up_us;
    uint64_t calls = 0, futex_us = 0;
    uint32_t idle = 0, busy = 0;
    uint64_t seen = e->progress;
    /* Endpoints of a few ranks read the awaited socket without asking which ones are ready. */
    (e->oversubscribed || give_up_us != UINT64_MAX ? hki_engine_pump : hki_engine_pump_pollers)(e);
    if (e->called) hki_callbacks_run(e, !p.in_background);
    if (done(arg)) return true;
    e->waits++;
    if (HKI_UNLIKELY(!hki_recorder_is_issuer(&e->recorder))) record_wait(e, w->recorded);
    bool is_reduced = hki_credit_is_low(&e->credit) && !p.in_background;
    if (HKI_UNLIKELY(is_reduced)) p = least_of(e, most);
    for (;;) {
        if (e->paced)
            idle = hki_max(idle, p.spins + p.yields); /* only time helps against the rate limit */
        if (idle >= p.spins) {
            record_wait(e, w->recorded);
            if (turns_passive(e, w)) return wait_passively(e, w);
            if (!g->begin_us)
                *g = (gap){hki_now_us(), hki_credit_yield_us(&e->credit, p.yield_us), false};
        }
        if (idle < p.spins) {
            hki_pause();
        } else if (idle < p.spins + p.yields) {
            if (yield_and_check(e, g, give_up_us) && idle > p.spins) idle--;
        } else if (p.in_background && calls != calls_of(e)) {
            futex_us = next_futex_us(futex_us, calls_of(e) - calls);
            calls = calls_of(e);
            sleep_on_futex(e, futex_us);
        } else {
            g->slept = true;
            sleep_in_epoll(e, done, arg, idle - p.spins - p.yields, give_up_us);
            if (done(arg)) return true;
            if (give_up_us != UINT64_MAX && hki_now_us() >= give_up_us) return false;
        }
        if (idle < p.spins && idle % 8)
            hki_engine_pump_pollers(e);
        else
            hki_engine_pump(e);
        if (HKI_UNLIKELY(e->called != NULL)) hki_callbacks_run(e, !p.in_background);
        if (done(arg)) return true;
        if (HKI_UNLIKELY(e->buffered_sends) && idle >= p.spins + DRAIN_AFTER) hki_engine_drain(e);
        idle++;
        if (e->progress != seen) {
            if (is_reduced) /* the first message has come, and the others mostly follow soon */
                p = most;
            else if (e->ends && !e->oversubscribed)
                learn(&p, &most, idle > p.spins + p.yields);
            is_reduced = false;
            /* The stragglers have arrived: further delays are those of a link or the scheduler. */
            if (e->ends || e->oversubscribed) p.yield_us = 0;
            end_gap(e, &p, g);
            seen = e->progress;
            idle = 0;
            /* A yield is too short for a thread on another CPU to wake and take the lock. */
            if (HKI_UNLIKELY(hki_lock_wanted(&e->lock))) {
                if (turns_passive(e, w)) return wait_passively(e, w);
                e->paused_region ? sleep_on_futex(e, FUTEX_US) : yield_cpu(e);
            }
            if (++busy % CHECK_EVERY == 0) hki_engine_check(e, hki_now_us());
            if (give_up_us != UINT64_MAX && hki_now_us() >= give_up_us + GRACE_US) return false;
        }
    }
}

bool hki_engine_wait_for(hki_engine *e, bool (*done)(void *), void *arg, uint64_t give_up_us,
                         const hki_completion *completion)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    /* Wakes the progress thread if it sleeps. Otherwise every message would ring the bell. */
    const hki_stats_wait wait = hki_stats_wait_begin();
    if (e->waiting_callers++ == 0) hki_engine_wake(e);
    recorded_wait recorded = NOT_RECORDED;
    const policy p = policy_of(e);
    waiter w = {done, arg, give_up_us, &recorded, completion, 0, 0};
    gap g = {0};
    const bool came = drive(e, p, &w, &g);
    end_gap(e, &p, &g);
    if (recorded) hki_recorder_end_wait(&e->recorder, recorded == OF_ISSUER, hki_now_ns());
    if (HKI_UNLIKELY(e->recheck)) {
        hki_engine_check(e, hki_now_us());
        e->recheck = false;
    }
    e->waiting_callers--;
    hki_stats_wait_end(wait);
    hki_progress_need(e);
    return came;
}

bool hki_engine_wait(hki_engine *e, bool (*done)(void *), void *arg, uint64_t give_up_us)
{
    return hki_engine_wait_for(e, done, arg, give_up_us, NULL);
}

/* The program computes on the CPU of the progress thread, so this thread hardly spins. With sockets
 * it does not yield either. After a yield it would run again only when the other thread's time
 * slice ends, milliseconds later, but a sleeping thread runs as soon as a message arrives. In
 * shared memory each message to a sleeping rank costs its sender a bell, and a few yields mostly
 * avoid this. */
void hki_engine_wait_idle(hki_engine *e, bool (*done)(void *))
{
    waiter w = {.done = done, .arg = e, .give_up_us = UINT64_MAX};
    drive(e, (policy){1, e->ends ? 0 : 10, true, 0}, &w, &(gap){0});
}
