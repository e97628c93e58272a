/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes the senders of a rooted collective wait for their receivers (HK_SYNC_ROOTED). A rank posts
 * a token on entry to each rank that would send to it in Gloo, whichever algorithm moves the data.
 * Waiting for further ranks could deadlock a program that works with Gloo. */
#include "algo/algo.h"

#include <string.h>

static bool sends_in_gloo(const hki_call *c, uint32_t from, uint32_t to)
{
    if (from == to) return false;
    if (hki_ops[c->op].out.on_root) return to == c->root;
    if (c->op != HKI_BROADCAST) return from == c->root;
    /* In its binomial tree, a parent is its child without the highest bit. */
    const uint32_t child = (to + c->ranks - c->root) % c->ranks;
    return child && from == (child - (1U << hki_log2_floor(child)) + c->root) % c->ranks;
}

/* Awaits the token last, so that it delays no data, but before any other message of that peer. */
static void await_entry(hki_plan *p, uint32_t peer)
{
    hki_plan_await(p, 0, peer);
    if (p->status) return;
    hki_step *first = p->steps;
    const hki_step *last = &p->steps[p->nsteps - 1];
    const hki_step await = *last;
    while (!hki_step_receives_from(p, first, peer))
        first++;
    memmove(first + 1, first, (size_t)(last - first) * sizeof *first);
    *first = await;
}

void hki_emit_synchronous(const hki_algo *a, hki_plan *p, const hki_call *c)
{
    if (c->op == HKI_REDUCE) { /* Gloo reduces around a ring, in which all ranks wait for all */
        const bool direct = hki_layout_has_high_latency(c->layout) && c->ranks <= HKI_DIRECT_PEERS;
        const char *other = c->layout && c->layout->sites ? "site_direct" : "dissemination";
        const hki_algo *barrier = hki_algo_find(HKI_BARRIER, direct ? "direct" : other);
        hki_call entry = *c;
        entry.op = HKI_BARRIER;
        if (c->count) barrier->emit(p, &entry);
        return a->emit(p, c);
    }
    for (uint32_t r = 0; r < c->ranks; r++)
        if (sends_in_gloo(c, r, c->rank)) hki_plan_post(p, 0, r);
    a->emit(p, c);
    for (uint32_t r = 0; r < c->ranks; r++)
        if (sends_in_gloo(c, c->rank, r)) await_entry(p, r);
}
