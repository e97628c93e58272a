/* SPDX-License-Identifier: Apache-2.0
 *
 * A progress pass reads the FIFO of every awaited peer, and asks the kernel about sockets. While
 * passes move nothing, polls therefore back off in proportion to the time that a pass takes. This
 * keeps the mean cost of a poll independent of the number of ranks. */
#include "engine/engine.h"

#include "os/os.h"

/* The interval between two passes is this share of the idle time, within these multiples of the
 * duration of a pass. */
#define IDLE_SHARE 32
#define MIN_PASSES 2
#define MAX_PASSES 64
#define CHEAP_PASS_NS 250

/* A thread that sleeps on the doorbell and the sockets wakes for any message. A caller that polls
 * in a tight loop would see the message sooner, so it does not rely on that. */
static bool left_to_sleeper(const hki_engine *e)
{
    return e->sleepers && !e->thread.lazy && (e->ends || e->poll.pass_ns > CHEAP_PASS_NS);
}

static void pass(hki_engine *e)
{
    hki_engine_pump(e);
    /* A caller that polls in a loop leaves the progress thread little chance to take the lock. */
    if (HKI_UNLIKELY(e->buffered_sends) && e->progress == e->poll.progress) hki_engine_drain(e);
}

static void back_off(hki_poll_backoff *b, uint64_t begin_ns, uint64_t end_ns)
{
    if (!b->since_ns) {
        b->since_ns = begin_ns;
        b->pass_ns = end_ns - begin_ns;
        return;
    }
    b->pass_ns = hki_min(b->pass_ns, end_ns - begin_ns);
    const uint64_t share_ns = (end_ns - b->since_ns) / IDLE_SHARE;
    b->next_ns = end_ns +
                 hki_min(hki_max(share_ns, MIN_PASSES * b->pass_ns), MAX_PASSES * b->pass_ns);
}

void hki_engine_poll(hki_engine *e, bool first)
{
    hki_poll_backoff *b = &e->poll;
    if (first || b->progress != e->progress || b->unfinished != e->unfinished) {
        *b = (hki_poll_backoff){.progress = e->progress, .unfinished = e->unfinished};
        pass(e);
        return;
    }
    if (b->next_ns && left_to_sleeper(e)) return;
    const uint64_t now_ns = hki_now_ns();
    if (now_ns < b->next_ns) return;
    pass(e);
    if (b->progress == e->progress) back_off(b, now_ns, hki_now_ns());
}

void hki_engine_poll_failures(hki_engine *e, uint64_t now_us)
{
    if (HKI_LIKELY(now_us < e->check_us)) return;
    hki_engine_pump(e); /* a peer may have finished the operation, and then left */
    hki_engine_drain(e);
    hki_engine_check(e, now_us);
}
