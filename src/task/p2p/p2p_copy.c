/* SPDX-License-Identifier: Apache-2.0
 *
 * Chooses the copy protocol of a send within a host. As for collectives (ways.h), a few calls
 * of each size periodically time every protocol. The sender decides alone, for each peer, because
 * the cost depends on which caches the two share.
 *
 * A timed rendezvous lasts until the receiver has copied it, so the ring pays for both copies when
 * it competes with CMA. An eager send must not wait, and never uses CMA. */
#include "task/p2p/p2p.h"

#include "os/os.h"

#define SIZES 5 /* from HKI_P2P_TIMED_BYTES, by powers of 8 */

static hki_trial *trial_of(const hki_p2p_peer *peer, const hki_transfer *x, size_t bytes)
{
    const int doublings = __builtin_clzll(HKI_P2P_TIMED_BYTES) - __builtin_clzll(bytes);
    const bool eager = x->kind != HKI_RECORD_ANNOUNCE;
    return &peer->trials[2 * hki_min((size_t)doublings / 3, SIZES - 1) + eager];
}

void hki_p2p_copy_choose(const hki_tasks *tasks, hki_p2p_peer *peer, hki_transfer *x, size_t bytes,
                         bool cma)
{
    const unsigned ways = hki_ways_possible(cma);
    if (tasks->ways.mode == HKI_COPY_BY_RING || ways == 1U << HKI_WAY_RING) return;
    if (!peer->trials) peer->trials = hki_alloc(sizeof *peer->trials * 2 * SIZES);
    if (!peer->trials) return;
    hki_trial *trial = trial_of(peer, x, bytes);
    if (!trial->calls) {
        const hki_way guess = hki_ways_guess(tasks, HKI_BROADCAST, bytes, ways);
        hki_trial_begin(trial, bytes, guess != HKI_WAY_UNKNOWN);
        trial->best = guess;
    }
    const hki_way tried = hki_trial_next(trial, ways);
    if (tried) x->timed_ns = hki_now_ns();
    x->way = tried ? tried : ways >> trial->best & 1 ? trial->best : HKI_WAY_RING;
    x->zero_copy = x->way == HKI_WAY_FETCHED;
}

void hki_p2p_copy_begin(hki_p2p_peer *peer, hk_request *t)
{
    const hki_tasks *tasks = t->tasks;
    const hki_copy_mode mode = tasks->ways.mode;
    hki_transfer *x = &t->transfer;
    hki_port *port = peer->port;
    x->way = HKI_WAY_RING;
    if (!hki_payload_is_direct(t)) return;
    /* A zero-copy send waits for its receiver, or over TCP for its socket. So the receiver must be
     * known to read, and a buffered send within a host must not wait at all. */
    const bool may_wait = x->kind == HKI_RECORD_ANNOUNCE ||
                          (x->kind == HKI_RECORD_BUFFERED && !peer->local);
    const bool may_lend = may_wait && port->ops->lendable;
    x->way = mode == HKI_COPY_ONCE && may_wait ? HKI_WAY_FETCHED : HKI_WAY_RING;
    x->zero_copy = may_lend &&
                   (!peer->local || tasks->engine->shares_memory || mode == HKI_COPY_ONCE) &&
                   port->ops->lendable(port, t->in, t->in_bytes, mode == HKI_COPY_ONCE);
    if (x->zero_copy || !peer->local || t->in_bytes < HKI_P2P_TIMED_BYTES) return;
    const bool cma = may_lend && mode == HKI_COPY_MEASURED && t->in_bytes >= HKI_CMA_BYTES;
    hki_p2p_copy_choose(tasks, peer, x, t->in_bytes, cma);
}

void hki_p2p_copy_end(hki_p2p_peer *peer, const hki_transfer *x, size_t bytes)
{
    atomic_thread_fence(memory_order_seq_cst); /* a short copy may still be in the store buffer */
    const uint64_t ns = hki_now_ns() - x->timed_ns;
    hki_trial_end(trial_of(peer, x, bytes), x->way, (ns << 20) / bytes);
}
