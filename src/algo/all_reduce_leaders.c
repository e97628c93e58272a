/* SPDX-License-Identifier: Apache-2.0
 *
 * All-reduce by one leader on each host, for short vectors: the leader sums its host and sends the
 * sum to all other leaders at once. Then it adds up all sums and sends the result to its host. This
 * is one round between hosts, where other algorithms need two, or a host sends a message for each
 * rank elsewhere. */
#include "algo/hosts.h"
#include "algo/order.h"

static void follow(hki_plan *p, const hki_call *c, uint32_t leader)
{
    hki_plan_send(p, leader, hki_in(c));
    hki_plan_end_round(p);
    hki_plan_recv(p, leader, hki_out(c));
}

static void emit(hki_plan *p, const hki_call *c)
{
    const hki_hosts k = hki_hosts_of(c);
    hki_slice src[k.n > k.size ? k.n : k.size], sum = hki_in(c);
    uint32_t here[k.size], leaders[k.n];

    if (k.place) {
        follow(p, c, hki_hosts_rank(&k, k.me, 0));
        return;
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
        hki_plan_reduce(p, sum, src, k.size);
    }
    if (k.n > 1) {
        hki_plan_multicast(p, leaders, k.n - 1, sum);
        for (uint32_t h = 0; h < k.n; h++)
            src[h] = h == k.me ? sum : hki_from(hki_hosts_rank(&k, h, 0));
        hki_order_reduce(p, hki_out(c), src, k.n);
    }
    hki_plan_end_round(p);
    hki_plan_multicast(p, here, k.size - 1, hki_out(c));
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
