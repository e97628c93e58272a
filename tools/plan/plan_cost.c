/* SPDX-License-Identifier: Apache-2.0
 * hocket plan: prints the cost of algorithms by formula and from their plans, and the predicted
 * time. */
#include "plan_cost.h"

#include <inttypes.h>

/* The plans of all ranks grow quadratically, so --compare extrapolates from this many. */
enum { PREDICTED_RANKS = 128 };

/* Is the call's count that of the full vector, not of one block? */
static bool whole(const hki_call *call) { return hki_ops[call->op].in.is == HKI_VECTOR; }

/* The formula holds if all blocks have the same length. No rounds: there is none. */
static hki_cost formula_of(const hki_algo *algo, hki_call call)
{
    const bool stated = algo && algo->cost && call.ranks > 1 && !hki_plans_prepare(algo, &call);
    return stated ? algo->cost(&call) : (hki_cost){0};
}

static double estimate_us(const hki_plans *plans, size_t bytes, hki_term term)
{
    return hki_estimate_us(plans, &plan_given.rates, bytes, term);
}

static void row(const char *what, bool stated, uint64_t formula, uint64_t measured)
{
    char text[24] = "-";
    if (stated) snprintf(text, sizeof text, "%" PRIu64, formula);
    printf("  %-24s %14s %14" PRIu64 "%s\n", what, text, measured,
           stated && formula != measured ? "  (differs)" : "");
}

void plan_print_cost(const hki_plans *plans, const hki_check_report *m)
{
    const hki_call call = hki_plans_call(plans);
    const hki_cost f = formula_of(hki_algo_find(call.op, plans->plans->algorithm), call);
    char text[32];
    const size_t elem = hk_dtype_size(call.dtype);
    const bool stated = f.rounds, unequal = whole(&call) && call.count % call.ranks;
    printf("%-26s %14s %14s\n", "cost", "formula", "measured");
    row("rounds", stated, f.rounds, m->rounds);
    row("messages, busiest rank", stated, f.messages, m->messages);
    row("bytes, busiest rank", stated, f.busiest * elem, m->busiest * elem);
    row("bytes, total", stated, f.total * elem, m->total * elem);
    if (call.layout) {
        row("rounds between hosts", false, 0, m->remote_rounds);
        row("bytes, busiest host", false, 0, m->remote * elem);
    }
    if (call.layout && call.layout->sites) {
        const hki_traffic traffic = hki_plans_traffic(plans);
        row("bytes between hosts", false, 0, (uint64_t)traffic.hosts);
        row("bytes between sites", false, 0, (uint64_t)traffic.sites);
    }
    if (unequal)
        printf(
            "  %u does not divide %zu: blocks are not equally long, for which the formula stands\n",
            call.ranks, call.count);
    if (hki_op_has_counts(call.op) && stated)
        puts("  the formula stands for blocks that are all as long as the longest");
    printf("  estimated time  %s\n", plan_time_text(estimate_us(plans, 0, HKI_TERM_ALL), text));
}

/* Scales the prediction for PREDICTED_RANKS and the same full vector by the growth of `cost`. */
static double extrapolate(const hki_algo *algo, hki_call call, const hki_cost *cost)
{
    if (!whole(&call)) call.count = call.count * call.ranks / PREDICTED_RANKS;
    call.ranks = PREDICTED_RANKS;
    call.root = 0;
    hki_plans *plans = plan_build_checked(algo, call, &(hki_check_report){0});
    if (!plans) return -1;
    const double latency = estimate_us(plans, 1, HKI_TERM_LATENCY),
                 smallest = estimate_us(plans, 1, HKI_TERM_ALL),
                 full = estimate_us(plans, 0, HKI_TERM_ALL);
    hki_plans_free(plans);
    const hki_cost base = formula_of(algo, call);
    if (latency < 0 || smallest < 0 || full < 0 || !base.rounds) return -1;
    return latency * (double)cost->rounds / (double)base.rounds +
           (smallest - latency) * (double)cost->messages / (double)base.messages +
           (base.busiest ? (full - smallest) * (double)cost->busiest / (double)base.busiest : 0);
}

typedef struct compared {
    const char *name;
    hki_cost cost;
    hki_traffic traffic;
    double us; /* -1: no formula, or not for this call */
} compared;

/* The cost is by formula. No formula knows hosts, so with them the plans are measured. */
static compared cost_of(const hki_algo *algo, hki_call call)
{
    compared c = {.name = algo->name, .us = -1};
    hki_check_report m;
    if (!call.layout) {
        c.cost = formula_of(algo, call);
        if (c.cost.rounds && call.ranks > PREDICTED_RANKS) c.us = extrapolate(algo, call, &c.cost);
        if (!c.cost.rounds || call.ranks > PREDICTED_RANKS) return c;
    }
    hki_plans *plans = plan_build_checked(algo, call, &m);
    if (!plans) return c;
    if (call.layout) c.cost = (hki_cost){m.rounds, m.messages, m.busiest, m.total};
    c.us = estimate_us(plans, 0, HKI_TERM_ALL);
    c.traffic = hki_plans_traffic(plans);
    hki_plans_free(plans);
    return c;
}

/* One line an algorithm; the cheapest by the model is marked. */
static void compare(hki_call call)
{
    const size_t elem = hk_dtype_size(call.dtype);
    compared all[64], *end = all;
    double least = -1;
    char text[32];
    printf("%s, %u ranks, %zu %s a %s\n", hki_op_name(call.op), call.ranks, call.count,
           hk_dtype_name(call.dtype), whole(&call) ? "vector" : "block");
    printf("  %-20s %6s %8s %15s %15s %14s\n", "algorithm", "rounds", "messages", "busiest, bytes",
           "total, bytes", "estimated time");
    HKI_EACH_ALGO (algo, call.op)
        if (end < all + HKI_COUNT(all)) *end++ = cost_of(algo, call);
    for (const compared *c = all; c < end; c++)
        if (c->us >= 0 && (least < 0 || c->us < least)) least = c->us;
    for (const compared *c = all; c < end; c++)
        if (c->us < 0)
            printf("  %-20s      - no formula, or not for this call\n", c->name);
        else
            printf("  %-20s %6" PRIu64 " %8" PRIu64 " %15" PRIu64 " %15" PRIu64 " %14s%s\n",
                   c->name, c->cost.rounds, c->cost.messages, c->cost.busiest * elem,
                   c->cost.total * elem, plan_time_text(c->us, text), c->us <= least ? "  <" : "");
    if (!call.layout && call.ranks > PREDICTED_RANKS)
        printf("  times are extrapolated from %d ranks\n", PREDICTED_RANKS);
    if (!call.layout || !call.layout->sites) return;
    plan_print_traffic_header(true);
    for (const compared *c = all; c < end; c++)
        if (c->us >= 0) plan_print_traffic(c->name, &c->traffic, true);
}

void plan_compare(const plan_options *o)
{
    hki_call *call = &plan_given.call;
    for (size_t r = 0; r < o->nranks; r++) {
        call->ranks = o->ranks[r];
        plan_place(NULL);
        plan_layout(NULL);
        for (size_t b = 0; b < (o->counted ? 1 : o->nbytes); b++) {
            if (r || b) puts("");
            call->count = o->counted ? o->count : plan_count(call, o->bytes[b]);
            compare(*call);
        }
    }
    const hki_rates *v = &plan_given.rates;
    printf("\nestimated time: within a host %g us, %g us a message, %.3g GB/s",
           v->near.latency_ns / 1e3, v->near.message_ns / 500.0, plan_gb_per_s(v->near.copy_ps));
    if (call->layout)
        printf("; between hosts %g us, %g us, %.3g GB/s", v->far.latency_ns / 1e3,
               v->far.message_ns / 500.0, plan_gb_per_s(v->link_ps));
    puts("; <: the least");
    if (call->layout && call->layout->sites) plan_print_uplinks();
}
