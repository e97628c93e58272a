/* SPDX-License-Identifier: Apache-2.0 */
#include "algo/order.h"

#include "algo/phases.h"
#include "algo/sites.h"

enum { MAX_SPAN = 64 }; /* the smallest slot holds a cache line of so many blocks */

/* ---- Which algorithms match */

static const hki_layout *reference_layout(const hki_call *c)
{
    const hki_layout *model = hki_call_model(c);
    return model ? model : c->layout;
}

static const hki_layout *hosts_of(const hki_call *c)
{
    return hki_layout_outermost(reference_layout(c));
}

static bool has_host_operands(const hki_algo *a, const hki_call *c)
{
    return (a->traits & HKI_BY_HOST) && a->order != HKI_ORDER_CHAIN &&
           hki_layout_hierarchical(hosts_of(c));
}

static bool depends_on_owner(const hki_algo *a)
{
    return a && (a->order == HKI_ORDER_RING || a->order == HKI_ORDER_CIRCULANT);
}

/* Returns false if hki_hosts_sum nests on no host. */
static bool may_nest(const hki_layout *l)
{
    for (hki_level i = 0; i < HKI_LEVELS; i++)
        if (hki_layout_nests(l, i) && l->level[i] != hki_layout_outermost(l)) return true;
    return false;
}

static bool is_nested(const hki_algo *a, const hki_call *c)
{
    return depends_on_owner(a) && has_host_operands(a, c) && may_nest(reference_layout(c));
}

static bool has_two_operands(const hki_algo *a, const hki_call *c)
{
    return has_host_operands(a, c) && hosts_of(c)->hosts == 2 && !is_nested(a, c);
}

bool hki_order_is_nested(const hki_call *c) { return is_nested(c->reference, c); }

uint32_t hki_order_parts(const hki_call *c)
{
    const hki_algo *a = c->reference;
    if (c->op != HKI_ALL_REDUCE || !depends_on_owner(a) || has_two_operands(a, c)) return 0;
    hki_call modeled = *c;
    modeled.layout = reference_layout(c);
    return a->parts ? a->parts(&modeled) : c->ranks;
}

/* Returns whether a plan for the call's own layout can give the bits of one for its model. */
static bool follows_model(const hki_algo *a, const hki_call *c)
{
    const hki_algo *reference = c->reference;
    if (a->traits & HKI_BY_HOST) return false;
    if (a == reference) return true;
    if (a->order != HKI_ORDER_ANY || !reference->order || reference->order == HKI_ORDER_CHAIN ||
        !c->red.commutes || hki_order_is_nested(c))
        return false;
    const uint32_t parts = hki_order_parts(c);
    return a->span == HKI_SPAN_VECTOR ? parts <= MAX_SPAN : !parts || parts == c->ranks;
}

bool hki_order_matches(const hki_algo *a, const hki_call *c)
{
    const hki_algo *reference = c->reference;
    if (reference && hki_call_model(c)) return follows_model(a, c);
    if (!reference || a == reference) return true;
    /* With a codec, the owners of the parts decide which values are rounded. */
    if (c->codec || !a->order || !reference->order) return false;
    if (has_host_operands(a, c) != has_host_operands(reference, c)) return false;
    if (has_two_operands(a, c) && has_two_operands(reference, c)) return true;
    if (a->order != HKI_ORDER_ANY) return a->order == reference->order && !depends_on_owner(a);
    return a->span != HKI_SPAN_VECTOR ||
           (!hki_order_is_nested(c) && hki_order_parts(c) <= MAX_SPAN);
}

/* ---- The orders. Each reduction is a step of its own, so 16-bit sums are rounded alike too. */

typedef struct summation {
    hki_plan *plan;
    hki_slice dst;
    const hki_slice *src;
    uint32_t n;
    uint32_t remaining; /* operands and partial sums */
} summation;

/* Returns where the sum of the terms is. The last one goes to the destination. */
static hki_slice reduce(summation *s, const hki_slice *terms, uint32_t n)
{
    if (n == 1) return terms[0];
    s->remaining -= n - 1;
    const hki_slice to = s->remaining == 1          ? s->dst
                         : terms[0].buf == HKI_TEMP ? terms[0]
                                                    : hki_plan_temp(s->plan, s->dst);
    hki_plan_reduce(s->plan, to, terms, n);
    return to;
}

static hki_slice reduce_pair(summation *s, hki_slice left, hki_slice right)
{
    return reduce(s, (hki_slice[]){left, right}, 2);
}

static void by_ring(summation *s, uint32_t owner)
{
    hki_slice terms[s->n];
    for (uint32_t i = 0; i < s->n; i++)
        terms[i] = s->src[(owner + 1 + i) % s->n];
    /* One step rounds wider types as the ring does. */
    const uint32_t more = hki_dtype_size(s->plan->call.dtype) < sizeof(float) ? 1 : s->n - 1;
    for (uint32_t i = 0; i + 1 < s->n; i += more)
        terms[i + more] = reduce(s, terms + i, more + 1);
}

/* Returns what the rank at `distance` before the owner has after so many rounds. */
static hki_slice by_circulant(summation *s, uint32_t owner, uint32_t distance, uint32_t rounds)
{
    if (!rounds) return s->src[(owner + s->n - distance) % s->n];
    const hki_slice own = by_circulant(s, owner, distance, rounds - 1);
    const uint32_t sender = distance + hki_circulant_skip(s->n, rounds);
    if (sender >= hki_circulant_skip(s->n, rounds - 1)) return own;
    return reduce_pair(s, own, by_circulant(s, owner, sender, rounds - 1));
}

static hki_slice by_doubling(summation *s, uint32_t first, uint32_t members)
{
    const hki_core k = hki_core_of(s->n);
    if (members == 1) return reduce(s, s->src + hki_core_rank(k, first), 1 + (first < k.extras));
    const hki_slice low = by_doubling(s, first, members / 2);
    return reduce_pair(s, low, by_doubling(s, first + members / 2, members / 2));
}

static hki_slice by_prefix(summation *s, uint32_t first, uint32_t n)
{
    if (n == 1) return s->src[first];
    const uint32_t high = 1U << hki_log2_floor(n - 1);
    const hki_slice low = by_prefix(s, first, n - high);
    return reduce_pair(s, low, by_prefix(s, first + n - high, high));
}

static hki_slice by_binomial(summation *s, uint32_t top, uint32_t v)
{
    uint32_t child[32];
    hki_slice terms[33] = {s->src[(top + v) % s->n]};
    const uint32_t children = hki_binomial_children(s->n, v, child);
    for (uint32_t i = 0; i < children; i++)
        terms[i + 1] = by_binomial(s, top, child[i]);
    return reduce(s, terms, children + 1);
}

static void by_rows(summation *s)
{
    const uint32_t rows = hki_grid_rows(s->n);
    hki_slice sums[rows];
    for (uint32_t row = 0; row < rows; row++) {
        const uint32_t first = row * s->n / rows;
        sums[row] = reduce(s, s->src + first, (row + 1) * s->n / rows - first);
    }
    reduce(s, sums, rows);
}

static void by_chain(summation *s)
{
    const hki_layout *l = s->plan->call.layout;
    hki_slice terms[l->most + 1], sum = {0};
    for (uint32_t i = l->hosts; i-- > 0;) {
        const uint32_t h = hki_sites_chain(&s->plan->call, l->hosts, l->host[s->plan->call.root],
                                           i);
        uint32_t n = 0;
        for (uint32_t m = l->first[h]; m < l->first[h + 1]; m++)
            terms[n++] = s->src[l->member[m]];
        terms[n] = sum;
        sum = reduce(s, terms, n + (i + 1 < l->hosts));
    }
}

/* Returns the operand at which the reference's sum of this block ends. */
static uint32_t owner_of(const hki_call *c, uint32_t block, uint32_t operands)
{
    const bool by_host = has_host_operands(c->reference, c);
    const hki_layout *l = hosts_of(c);
    if (c->op != HKI_ALL_REDUCE) return by_host ? l->host[c->rank] : c->rank;
    const uint32_t part = block / (uint32_t)hki_max(c->subparts, 1);
    const bool by_rank = by_host && l->equal && c->reference->order == HKI_ORDER_RING;
    return by_rank ? l->host[part] : part % operands;
}

/* Replaces the ranks' inputs with the sums of the model's hosts. Of two hosts, the first needs no
 * step of its own, unless its sum is rounded to 16 bits. */
static void sum_hosts(summation *s, const hki_layout *l, hki_slice *sums)
{
    const bool is_wide = hki_dtype_size(s->plan->call.dtype) >= sizeof(float);
    uint32_t n = 0;
    for (uint32_t h = 0; h < l->hosts; h++) {
        const uint32_t first = n;
        for (uint32_t m = l->first[h]; m < l->first[h + 1]; m++)
            sums[n++] = s->src[l->member[m]];
        if (!h && l->hosts == 2 && is_wide) continue;
        HKI_ASSERT(n > first);
        sums[first] = reduce(s, sums + first, n - first);
        n = first + 1;
    }
    HKI_ASSERT(n > 1);
    s->src = sums;
    s->n = n;
}

static void reduce_part(hki_plan *p, hki_slice dst, const hki_slice *src, uint32_t n)
{
    const hki_call *c = &p->call;
    summation s = {p, dst, src, n, n};
    hki_slice sums[n];
    if (c->reference && hki_call_model(c) && has_host_operands(c->reference, c)) {
        sum_hosts(&s, hosts_of(c), sums);
        n = hosts_of(c)->hosts;
    }
    switch (c->reference && n > 2 ? c->reference->order : HKI_ORDER_ANY) {
    case HKI_ORDER_RING:
        by_ring(&s, owner_of(c, dst.first, n));
        break;
    case HKI_ORDER_CIRCULANT:
        by_circulant(&s, owner_of(c, dst.first, n), 0, hki_log2_ceil(n));
        break;
    case HKI_ORDER_DOUBLING:
        by_doubling(&s, 0, hki_core_of(n).members);
        break;
    case HKI_ORDER_PREFIX:
        by_prefix(&s, 0, n);
        break;
    case HKI_ORDER_BINOMIAL:
        by_binomial(&s, c->red.commutes ? c->root : 0, 0);
        break;
    case HKI_ORDER_ROWS:
        by_rows(&s);
        break;
    case HKI_ORDER_CHAIN:
        by_chain(&s);
        break;
    default:
        hki_plan_reduce(p, dst, s.src, s.n);
    }
}

void hki_order_reduce(hki_plan *p, hki_slice dst, const hki_slice *src, uint32_t n)
{
    if (dst.n < 2 || !hki_order_parts(&p->call)) {
        reduce_part(p, dst, src, n);
        return;
    }
    /* A step reads a message whole, but its parts need different steps. */
    hki_slice whole[n], part[n];
    for (uint32_t i = 0; i < n; i++) {
        whole[i] = src[i].buf == HKI_MSG ? hki_plan_temp(p, dst) : src[i];
        if (src[i].buf == HKI_MSG) hki_plan_recv(p, src[i].first, whole[i]);
    }
    const uint32_t subparts = (uint32_t)hki_max(p->call.subparts, 1);
    for (uint32_t at = 0, blocks; at < dst.n; at += blocks) {
        blocks = (uint32_t)hki_min(dst.n - at, subparts - (dst.first + at) % subparts);
        for (uint32_t i = 0; i < n; i++)
            part[i] = hki_sub(whole[i], at, blocks);
        reduce_part(p, hki_sub(dst, at, blocks), part, n);
    }
}
