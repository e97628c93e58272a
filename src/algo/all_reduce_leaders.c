/* SPDX-License-Identifier: Apache-2.0
 *
 * All-reduce by one leader on each host, for short vectors: the leader sums its host and sends the
 * sum to all other leaders at once. Then it adds up all sums and sends the result to its host. This
 * is one round between hosts, where other algorithms need two, or a host sends a message for each
 * rank elsewhere. Two flat algorithms are its extremes. Both reduce once, in rank order.
 *
 * One-shot: every rank is a leader. 1 round, (P-1) n bytes: T = a + (P-2) o + (P-1) n (b + g).
 * Nothing is faster for a few bytes and a few ranks.
 *
 * Reduce and broadcast: rank 0 is the only leader. 2 rounds; T = 2a + 2(P-1) n b at rank 0. This is
 * the simplest algorithm, and the reference for the others. */
#include "algo/hosts.h"
#include "algo/order.h"

static void emit_leaders(hki_plan *p, hki_hosts k)
{
    const hki_call *c = k.call;
    hki_slice src[k.n > k.size ? k.n : k.size], sum = hki_in(c);
    uint32_t here[k.size], leaders[k.n];

    if (k.place) {
        hki_plan_send(p, hki_hosts_rank(&k, k.me, 0), sum);
        if (k.layout) hki_plan_end_round(p);
        return hki_plan_recv(p, hki_hosts_rank(&k, k.me, 0), hki_out(c));
    }
    for (uint32_t i = 1; i < k.size; i++)
        here[i - 1] = hki_hosts_rank(&k, k.me, i);
    for (uint32_t h = 1; h < k.n; h++)
        leaders[h - 1] = hki_hosts_rank(&k, (k.me + h) % k.n, 0);

    if (k.size > 1) {
        src[0] = sum;
        sum = hki_out(c);
        for (uint32_t i = 1; i < k.size; i++)
            src[i] = hki_from(here[i - 1]);
        (k.layout || k.n > 1 ? hki_plan_reduce : hki_order_reduce)(p, sum, src, k.size);
    }
    if (k.n > 1) {
        hki_plan_multicast(p, leaders, k.n - 1, sum);
        for (uint32_t h = 0; h < k.n; h++)
            src[h] = h == k.me ? sum : hki_from(hki_hosts_rank(&k, h, 0));
        hki_order_reduce(p, hki_out(c), src, k.n);
    }
    if (k.layout) hki_plan_end_round(p);
    hki_plan_multicast(p, here, k.size - 1, hki_out(c));
}

static void emit(hki_plan *p, const hki_call *c) { emit_leaders(p, hki_hosts_of(c)); }
static void emit_one_shot(hki_plan *p, const hki_call *c) { emit_leaders(p, hki_hosts_apart(c)); }
static void emit_by_rank_0(hki_plan *p, const hki_call *c)
{
    emit_leaders(p, hki_hosts_together(c));
}

static hki_cost cost_by_rank_0(const hki_call *c)
{
    return hki_cost_messages(c, 2, c->ranks - 1, 2 * (c->ranks - 1));
}

static hki_cost cost(const hki_call *c)
{
    const hki_hosts k = hki_hosts_of(c);
    const uint64_t H = k.n, most = H - 1 + k.size - 1;
    if (k.layout && !k.layout->equal) return (hki_cost){0};
    return hki_cost_messages(c, (H > 1) + (k.size > 1 ? 2 : 0), most, c->ranks - H + H * most);
}

const hki_algo hki_algo_all_reduce_leaders = {
    .name = "leaders",
    .summary = "a leader on each host: one round between hosts, for short vectors",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_BY_HOST | HKI_REDUCES_TWICE,
    .order = HKI_ORDER_ANY,
    .emit = emit,
    .cost = cost,
};

const hki_algo hki_algo_all_reduce_one_shot = {
    .name = "one_shot",
    .summary = "every rank sends to all, and all reduce: one round, for tiny vectors",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE,
    .order = HKI_ORDER_ANY,
    .emit = emit_one_shot,
    .cost = hki_cost_direct,
};

const hki_algo hki_algo_all_reduce_reduce_broadcast = {
    .name = "reduce_broadcast",
    .summary =
        "rank 0 reduces all vectors and sends the result: few messages, rank 0 is the bottleneck",
    .ops = HKI_OP_BIT(HKI_ALL_REDUCE),
    .span = HKI_SPAN_VECTOR,
    .traits = HKI_RANK_ORDER | HKI_REDUCES_ONCE,
    .order = HKI_ORDER_ANY,
    .emit = emit_by_rank_0,
    .cost = cost_by_rank_0,
};
