/* SPDX-License-Identifier: Apache-2.0 */
#include "algo/hosts.h"
#include "algo/order.h"
#include "base/value.h"

#include <string.h>

const hki_algo *hki_algo_find(hki_op op, const char *name)
{
    HKI_EACH_ALGO (a, op)
        if (!strcmp(a->name, name)) return a;
    /* Other spellings come second: a call with hk_options.algorithm looks its name up each time. */
    HKI_EACH_ALGO (a, op)
        if (hki_name_is(name, a->name)) return a;
    return NULL;
}

const char *hki_algo_objection(const hki_algo *a, const hki_call *c)
{
    if (!(a->ops & HKI_OP_BIT(c->op))) return "it does not do this operation";
    if (c->codec && c->ranks > 1 && !(a->traits & HKI_ENCODES))
        return "its ranks pass on values, which would be rounded each time to fit the wire format";
    if (c->codec && c->ranks > 1 && (a->traits & HKI_BY_HOST) && !c->layout)
        return "the hosts are not known, between which values are encoded";
    if (hki_op_scans(c->op) && c->red.scaling) return "a scan cannot use avg or premul_sum";
    if (c->ranks == 1 || !hki_op_reduces(c->op)) return NULL;
    if (!c->red.commutes && !(a->traits & HKI_RANK_ORDER))
        return "it does not combine in rank order, which an operator that does not commute needs";
    if (!c->red.commutes && (a->traits & HKI_BY_HOST) && c->layout && !c->layout->consecutive)
        return "it reduces on each host first, whose ranks are not consecutive, and the operator "
               "does not commute";
    if (c->red.scaling == HKI_SCALE_AVG && !hki_dtype_is_float(c->dtype) &&
        !(a->traits & HKI_REDUCES_ONCE))
        return "it keeps partial sums in the element type, and an integer average needs the "
               "widened sum";
    return NULL;
}

static uint32_t largest_share(const hki_layout *l)
{
    uint32_t most = 1;
    for (uint32_t h = 0; h < l->hosts; h++)
        most = (uint32_t)hki_max(most, l->share[h + 1] - l->share[h]);
    return most;
}

uint32_t hki_algo_span(const hki_algo *a, const hki_call *c)
{
    switch (a->span) {
    case HKI_SPAN_VECTOR:
        return (uint32_t)hki_max(hki_order_parts(c), 1);
    case HKI_SPAN_ONE:
        return 1;
    case HKI_SPAN_HALF:
        return (c->ranks + 1) / 2;
    case HKI_SPAN_HOSTS:
        return hki_hosts_of(c).n;
    case HKI_SPAN_ROWS:
        return hki_hosts_rows(c).n;
    case HKI_SPAN_SHARE:
        return hki_hosts_share_by_rate(c) ? largest_share(c->layout) : 1;
    default:
        return c->ranks;
    }
}

/* With one rank there is nobody to talk to: the plan is a reduction of one source, or a copy. */
static void emit_alone(hki_plan *p, const hki_call *c)
{
    if (!hki_op_moves(c->op) || !hki_has_out(c)) return;
    if (hki_op_reduces(c->op))
        hki_plan_reduce(p, hki_out(c), (hki_slice[]){hki_in(c)}, 1);
    else
        hki_plan_copy(p, hki_out(c), hki_in(c));
}

hk_status hki_algo_plan(const hki_algo *a, const hki_call *c, hki_plan *p)
{
    HKI_ASSERT(a->name && a->emit);
    hki_call cut = *c;
    if (a->parts && c->ranks > 1) cut.parts = a->parts(c);
    if (a->span == HKI_SPAN_VECTOR) cut.parts = hki_algo_span(a, c);
    if (a->order != HKI_ORDER_ANY) cut.reference = NULL;
    const uint32_t ordered_parts = hki_order_parts(&cut);
    cut.subparts = ordered_parts ? cut.parts / ordered_parts : 0;
    hki_plan_begin(p, &cut, a->name, hki_algo_span(a, c));
    if (p->status) return p->status; /* algorithms count on the blocks being there */
    if (c->ranks == 1)
        emit_alone(p, &cut);
    else if (c->synchronous && c->phase != HKI_PAYLOAD_ONLY && c->decoupling != HKI_VOTED)
        hki_emit_synchronous(a, p, &cut);
    else
        a->emit(p, &cut);
    hki_plan_end(p);
    if (c->decoupling != HKI_VOTED) hki_plan_fuse(p);
    return hki_plan_encode(p);
}

hki_cost hki_cost_messages(const hki_call *c, uint64_t rounds, uint64_t most, uint64_t all)
{
    return (hki_cost){rounds, most, .busiest = most * c->count, .total = all * c->count};
}

hki_cost hki_cost_phases(const hki_call *c, uint64_t rounds, uint64_t messages)
{
    const uint64_t P = c->ranks, n = c->count;
    if (c->op == HKI_ALL_REDUCE)
        return (hki_cost){2 * rounds, 2 * messages, 2 * (P - 1) * (n / P), 2 * (P - 1) * n};
    return (hki_cost){rounds, messages, .busiest = (P - 1) * n, .total = P * (P - 1) * n};
}

hki_cost hki_cost_direct(const hki_call *c)
{
    return hki_cost_messages(c, 1, c->ranks - 1, (uint64_t)c->ranks * (c->ranks - 1));
}

hki_cost hki_cost_chain(const hki_call *c)
{
    return hki_cost_messages(c, c->ranks - 1, 1, c->ranks - 1);
}
hki_cost hki_cost_to_root(const hki_call *c) { return hki_cost_messages(c, 1, 1, c->ranks - 1); }
hki_cost hki_cost_from_root(const hki_call *c)
{
    return hki_cost_messages(c, 1, c->ranks - 1, c->ranks - 1);
}
