/* SPDX-License-Identifier: Apache-2.0
 *
 * The phases that several algorithms share; hosts.h has those of rings, of direct algorithms and of
 * hierarchical ones. A reduce-scatter followed by an all-gather gives an all-reduce, bit for bit.
 *
 * Partial results are in `work`: OUT of an all_reduce, or temporary blocks of a reduce_scatter,
 * which must not change its input. All phases may be called on a plan that has failed. */
#ifndef HKI_PHASES_H
#define HKI_PHASES_H

#include "algo/algo.h"

/* ---- Reductions in rank order. */
/* dst = reduction of a message and a local slice, the lower rank's operand first. */
void hki_reduce_by_rank(hki_plan *, const hki_call *, uint32_t peer, hki_slice dst,
                        hki_slice local);

/* ---- Circulant graph. */
/* P halved j times, rounding up. */
static inline uint32_t hki_circulant_skip(uint32_t P, uint32_t j) { return ((P - 1) >> j) + 1; }
/* Longest chain of dependent messages in either phase, at most ceil(log2 P). */
uint32_t hki_circulant_rounds(uint32_t P);

/* ---- Core: the largest power of two of ranks that P holds. With `extras` ranks too many, each of
 * the first `extras` core members speaks for two neighboring ranks, itself and the next, so that
 * members stand for contiguous rank ranges in order. */
typedef struct hki_core {
    uint32_t members, bits, extras;
} hki_core;
hki_core hki_core_of(uint32_t P);
/* The rank that acts as member v; with v == members: P. Ranks [rank(v), rank(v + 1)) are those that
 * v speaks for. */
static inline uint32_t hki_core_rank(hki_core k, uint32_t v)
{
    return v < k.extras ? 2 * v : v + k.extras;
}
/* The member that speaks for `rank`. */
static inline uint32_t hki_core_member(hki_core k, uint32_t rank)
{
    return rank < 2 * k.extras ? rank / 2 : rank - k.extras;
}
/* The rank that has no place in the core and is spoken for by the one before it. */
static inline bool hki_core_is_extra(hki_core k, uint32_t rank)
{
    return rank < 2 * k.extras && rank % 2;
}

/* Rounds of one exchange over each bit, extras included. A chain of messages that takes part in
 * every round ends at the complement of where it began; so only where both speak for an extra it
 * begins and ends one earlier and later. */
static inline uint32_t hki_core_rounds(hki_core k)
{
    return k.bits + (2 * k.extras > k.members ? 2 : k.extras > 0);
}

/* Extras hand in their whole input, members reduce it into theirs. Returns where the member's
 * operand stands now: work or the input; an empty slice on extras. */
hki_slice hki_core_enter(hki_plan *, const hki_call *, hki_core, hki_slice work);
/* Members hand the result to the ranks they speak for. */
void hki_core_leave(hki_plan *, const hki_call *, hki_core, hki_slice result);
/* Parts [lo, hi) that member v keeps after `steps` halvings: bit i of v chooses the half in step i.
 */
typedef struct hki_range {
    uint32_t lo, hi;
} hki_range;
hki_range hki_core_range(hki_core, uint32_t v, uint32_t steps);
/* Reduce-scatter within the core: member v ends with the parts hki_core_range(v, bits) complete in
 * work (P blocks by part). */
void hki_core_halve(hki_plan *, const hki_call *, hki_core, hki_slice work);

/* ---- Grid: the number of rows, about as many as each has ranks. */
static inline uint32_t hki_grid_rows(uint32_t ranks)
{
    uint32_t length = 1;
    while (length * length < ranks)
        length++;
    return (ranks + length - 1) / length;
}

/* ---- Binomial tree over v = 0 .. P-1, root 0: the parent of v clears its lowest set bit, so the
 * subtree of a child v + 2^i is the range of 2^i from it on, cut off at P, and v with its
 * children's subtrees in ascending order is a contiguous range. */
static inline uint32_t hki_binomial_parent(uint32_t v) { return v & (v - 1); }
static inline uint32_t hki_binomial_size(uint32_t P, uint32_t v)
{
    return v ? (uint32_t)hki_min(v & -v, P - v) : P;
}
/* Fills child[] in ascending order; returns how many. */
uint32_t hki_binomial_children(uint32_t P, uint32_t v, uint32_t child[32]);

#endif
