/* SPDX-License-Identifier: Apache-2.0 */
#include "tune/decoupling.h"

#include "tune/choose.h"

#include <string.h>

/* The shortest chunk of a reduce. With up to 45 ranks, Gloo needs all of them for a longer one. */
#define REDUCE_BYTES ((size_t)32 << 10)
#define HOP_US 50 /* of a vote in a LAN, up and down, besides the round trip */
#define MIN_GRACE_US 2000
#define MAX_GRACE_US 500000
#define RETRY_CALLS 64
#define HOST_OVER_UPLINK 10 /* the ratio of their rates, assumed */
enum { LOCAL_MB_PER_S = 1000, LAN_MB_PER_S = 250, FAR_MB_PER_S = 12 }; /* if it is not measured */

static uint64_t transfer_us(const hki_call *c)
{
    const hki_layout *l = c->layout;
    if (!l || l->hosts == 1) return hki_choice_bytes(c) / LOCAL_MB_PER_S;
    const uint32_t assumed = l->sites || hki_layout_has_high_latency(l) ? FAR_MB_PER_S
                                                                        : LAN_MB_PER_S;
    return hki_choice_bytes(c) / (l->slowest_rate ? l->slowest_rate : assumed);
}

static uint64_t vote_us(const hki_call *c)
{
    const uint64_t depth = hki_log2_floor(c->ranks),
                   round_trip_us = c->layout ? c->layout->latency_ns / 500 : 0;
    return depth * HOP_US + (c->layout && c->layout->sites ? 1 : depth) * round_trip_us;
}

/* Returns how many copies Gloo's tree sends over the busiest link of a host or site, less one. */
static uint32_t extra_copies(const hki_call *c, const hki_layout *sites)
{
    const hki_layout *l = c->layout;
    uint32_t sent[l->hosts], received[l->hosts], most = 1;
    memset(sent, 0, sizeof sent);
    memset(received, 0, sizeof received);
    for (uint32_t r = 0; r < c->ranks; r++) {
        uint32_t to = l->host[r], from = r == c->root ? to : l->host[hki_gloo_parent(c, r)];
        if (sites) {
            to = sites->host[to];
            from = sites->host[from];
        }
        if (from != to) most = (uint32_t)hki_max(most, hki_max(++sent[from], ++received[to]));
    }
    return most - 1;
}

/* Returns how much longer Gloo's tree keeps a link busy than the usual plan does. */
static uint64_t tree_loss_us(const hki_call *c)
{
    const hki_layout *l = c->layout;
    if (!l || l->hosts == 1) return transfer_us(c);
    const uint64_t at_hosts_us = extra_copies(c, NULL) * transfer_us(c);
    if (!l->sites) return at_hosts_us;
    return hki_max(extra_copies(c, l->sites) * transfer_us(c), at_hosts_us / HOST_OVER_UPLINK);
}

/* In a loop, the others may still be receiving the call before, which may have taken the tree. But
 * a rank that is late each time may be waiting for this very call, so a long wait becomes rare. */
uint64_t hki_vote_grace_us(const hki_call *c, uint32_t failures)
{
    if (tree_loss_us(c) <= vote_us(c)) return 0;
    const uint64_t least_us = MIN_GRACE_US + 4 * vote_us(c);
    if (failures > 1 && failures != 4 && failures % RETRY_CALLS) return least_us;
    return least_us + hki_min(2 * tree_loss_us(c) + 4 * transfer_us(c), MAX_GRACE_US);
}

static hki_decoupling of_broadcast(const hki_call *c, const hki_algo *usual, size_t message_bytes)
{
    const size_t bytes = hki_choice_bytes(c);
    const hki_layout *l = c->layout;
    /* In shared memory, an unread message would block the ring for all readers. */
    if (!strcmp(usual->name, "direct") && l && l->hosts == c->ranks && bytes <= message_bytes)
        return HKI_BUFFERED;
    /* One step sends to all children, so the slots must hold what a late one does not read. */
    if (bytes > c->slots * (message_bytes / HKI_LINE * HKI_LINE)) return HKI_VOTED;
    const bool is_as_fast = !strcmp(usual->name, "binomial") && !hki_layout_hierarchical(l);
    return is_as_fast || !hki_vote_grace_us(c, 0) ? HKI_PAIRWISE : HKI_VOTED;
}

hki_decoupling hki_decoupling_of(const hki_call *c, const hki_algo *usual, size_t message_bytes)
{
    if (!c->gloo_waits || c->codec) return HKI_COUPLED;
    if (c->op == HKI_BROADCAST) return of_broadcast(c, usual, message_bytes);
    if (c->op != HKI_REDUCE) return HKI_PAIRWISE;
    const bool is_short = c->count && hki_gloo_reduce_owners(c) < c->ranks;
    return is_short && hki_choice_bytes(c) <= REDUCE_BYTES ? HKI_BUFFERED : HKI_COUPLED;
}

const hki_algo *hki_decoupled_algo(const hki_call *c)
{
    const bool is_tree = c->op == HKI_BROADCAST && c->decoupling != HKI_BUFFERED;
    return hki_algo_find(c->op, is_tree ? "binomial" : "direct");
}
