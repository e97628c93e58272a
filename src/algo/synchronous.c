/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes the senders of a rooted collective wait for their receivers (HK_SYNC_ROOTED). A rank posts
 * a token on entry to each rank that would send to it in Gloo, whichever algorithm moves the data.
 * Waiting for further ranks could deadlock a program that works with Gloo. */
#include "algo/algo.h"

#include <string.h>

#define REDUCE_TOKENS 7 /* that a rank awaits at most in a decoupled reduce */

/* Counted from the root, a parent is its child without the highest bit. */
uint32_t hki_gloo_parent(const hki_call *c, uint32_t rank)
{
    const uint32_t child = (rank + c->ranks - c->root) % c->ranks;
    return (child - (1U << hki_log2_floor(child)) + c->root) % c->ranks;
}

uint32_t hki_gloo_children(const hki_call *c, uint32_t children[32])
{
    const uint32_t own = (c->rank + c->ranks - c->root) % c->ranks;
    uint32_t n = 0;
    for (uint32_t bit = own ? 2U << hki_log2_floor(own) : 1; own + bit < c->ranks; bit *= 2)
        children[n++] = (c->rank + bit) % c->ranks;
    return n;
}

/* Gloo gives each rank two segments, and rounds their length up. */
uint32_t hki_gloo_reduce_owners(const hki_call *c)
{
    const size_t part = 2 * ((c->count + 2 * c->ranks - 1) / (2 * c->ranks));
    return part ? (uint32_t)((c->count + part - 1) / part) : 0;
}

/* In Gloo, part j travels from rank j - 1 downwards and around the ring to rank j. So an owner
 * waits for all ranks, and another rank for the one below it and those that the last part has
 * passed. Only the nearest of them send a token here. The root waits for the data instead. */
static bool waits_in_reduce(const hki_call *c, uint32_t rank, uint32_t other)
{
    const uint32_t owners = hki_gloo_reduce_owners(c);
    if (rank == c->root || (other + 1 + c->ranks - rank) % c->ranks > REDUCE_TOKENS) return false;
    return rank < owners || other + 1 >= rank || other + 1 < owners;
}

static bool sends_in_gloo(const hki_call *c, uint32_t from, uint32_t to)
{
    if (from == to) return false;
    if (c->op == HKI_REDUCE) return waits_in_reduce(c, from, to);
    if (hki_ops[c->op].out.on_root) return to == c->root;
    if (c->op != HKI_BROADCAST) return from == c->root;
    return to != c->root && from == hki_gloo_parent(c, to);
}

/* Awaits the token last, so that it delays no data, but before any other message of that peer. */
static void await_entry(hki_plan *p, uint32_t peer)
{
    hki_plan_await(p, p->call.decoupling ? 1 + peer : 0, peer); /* then in any order */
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
    if (c->op == HKI_REDUCE && !c->decoupling) { /* in Gloo's ring, all ranks wait for all */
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
