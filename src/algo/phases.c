/* SPDX-License-Identifier: Apache-2.0 */
#include "algo/phases.h"

/* ---- Reductions */

void hki_reduce_by_rank(hki_plan *p, const hki_call *c, uint32_t peer, hki_slice dst,
                        hki_slice local)
{
    if (peer < c->rank)
        hki_plan_recv_reduce(p, peer, dst, local);
    else
        hki_plan_reduce_recv(p, peer, dst, local);
}

/* ---- Circulant graph */

uint32_t hki_circulant_rounds(uint32_t P)
{
    /* Round j of the all-gather sends blocks [0, n); it depends on the latest earlier round that
     * received one of them. */
    uint32_t depth[32] = {0}, most = 0;
    const uint32_t L = hki_log2_ceil(P);
    for (uint32_t j = L; j-- > 0;) {
        const uint32_t n = hki_circulant_skip(P, j) - hki_circulant_skip(P, j + 1);
        for (uint32_t i = j + 1; i < L; i++)
            if (hki_circulant_skip(P, i + 1) < n) depth[j] = (uint32_t)hki_max(depth[j], depth[i]);
        most = (uint32_t)hki_max(most, ++depth[j]);
    }
    return most;
}

/* ---- Core */

hki_core hki_core_of(uint32_t P)
{
    HKI_ASSERT(P);
    const uint32_t bits = hki_log2_floor(P);
    return (hki_core){.members = 1u << bits, .bits = bits, .extras = P - (1u << bits)};
}

hki_slice hki_core_enter(hki_plan *p, const hki_call *c, hki_core k, hki_slice work)
{
    if (hki_core_is_extra(k, c->rank)) {
        hki_plan_send(p, c->rank - 1, hki_in(c));
        return hki_blocks_of(work.buf, 0, 0);
    }
    if (c->rank >= 2 * k.extras) return hki_in(c);
    hki_plan_reduce_recv(p, c->rank + 1, work, hki_in(c));
    return work;
}

void hki_core_leave(hki_plan *p, const hki_call *c, hki_core k, hki_slice result)
{
    if (c->rank >= 2 * k.extras) return;
    if (hki_core_is_extra(k, c->rank))
        hki_plan_recv(p, c->rank - 1, result);
    else
        hki_plan_send(p, c->rank + 1, result);
}

hki_range hki_core_range(hki_core k, uint32_t v, uint32_t steps)
{
    uint32_t lo = 0, n = k.members;
    HKI_DEBUG_ASSERT(v < n && steps <= k.bits);
    for (uint32_t i = 0; i < steps; i++) {
        n /= 2;
        lo += v >> i & 1 ? n : 0;
    }
    return (hki_range){hki_core_rank(k, lo), hki_core_rank(k, lo + n)};
}

void hki_core_halve(hki_plan *p, const hki_call *c, hki_core k, hki_slice work)
{
    hki_slice mine = hki_core_enter(p, c, k, work);
    const uint32_t v = hki_core_member(k, c->rank);

    /* After step i the members that agree with v above bit i share the reductions of their ranks'
     * inputs, each keeping its own range. Neighbors first: the ranks reduced so far are always a
     * contiguous range. */
    for (uint32_t i = 0; mine.n && i < k.bits; i++) {
        const uint32_t other = v ^ 1u << i, peer = hki_core_rank(k, other);
        const hki_range keep = hki_core_range(k, v, i + 1), give = hki_core_range(k, other, i + 1);
        hki_plan_send(p, peer, hki_sub(mine, give.lo, give.hi - give.lo));
        hki_reduce_by_rank(p, c, peer, hki_sub(work, keep.lo, keep.hi - keep.lo),
                           hki_sub(mine, keep.lo, keep.hi - keep.lo));
        mine = work;
    }
}

/* ---- Binomial tree */

uint32_t hki_binomial_children(uint32_t P, uint32_t v, uint32_t child[32])
{
    uint32_t n = 0;
    HKI_ASSERT(v < P);
    for (uint32_t bit = 1; bit < P - v && !(v & bit); bit *= 2)
        child[n++] = v + bit;
    return n;
}
