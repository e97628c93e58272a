/* SPDX-License-Identifier: Apache-2.0
 * hocket plan: prints the cost of algorithms by formula and from their plans, and the predicted
 * time. */
#include "plan_cost.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The plans of all ranks grow quadratically, so --compare extrapolates from this many. */
enum { PREDICTED_RANKS = 128 };

/* Is the call's count that of the full vector, not of one block? */
static bool whole(const hk_tool_op *op) { return op->in.holds == HK_TOOL_VECTOR; }

static void row(const char *what, bool stated, uint64_t formula, uint64_t measured)
{
    printf("  %-24s ", what);
    if (stated)
        printf("%14llu", (unsigned long long)formula);
    else
        printf("%14s", "-");
    printf(" %14llu%s\n", (unsigned long long)measured,
           stated && formula != measured ? "  (differs)" : "");
}

void plan_print_cost(const plan_options *o, const hk_tool_plans *plans, const hk_tool_call *call,
                     const hk_tool_cost *m)
{
    hk_tool_cost f = {0};
    char text[32];
    const size_t elem = hk_dtype_size(call->dtype);
    const bool stated = hk_tool_cost_of(call, &f),
               unequal = whole(&o->op) && call->count % call->ranks;
    printf("%-26s %14s %14s\n", "cost", "formula", "measured");
    row("rounds", stated, f.rounds, m->rounds);
    row("messages, busiest rank", stated, f.messages, m->messages);
    row("bytes, busiest rank", stated, f.busiest * elem, m->busiest * elem);
    row("bytes, total", stated, f.total * elem, m->total * elem);
    if (call->hosts) {
        row("rounds between hosts", false, 0, m->remote_rounds);
        row("bytes, busiest host", false, 0, m->remote * elem);
    }
    if (hk_tool_sites(call->hosts)) {
        hk_tool_traffic traffic;
        hk_tool_plans_traffic(plans, &traffic);
        row("bytes between hosts", false, 0, (uint64_t)traffic.hosts);
        row("bytes between sites", false, 0, (uint64_t)traffic.sites);
    }
    if (unequal)
        printf(
            "  %u does not divide %zu: blocks are not equally long, for which the formula stands\n",
            call->ranks, call->count);
    if (o->op.has_counts && stated)
        puts("  the formula stands for blocks that are all as long as the longest");
    printf("  estimated time  %s\n",
           plan_time_text(hk_tool_plans_estimate(plans, &o->rates, 0, HK_TERM_ALL), text));
}

/* Scales the prediction for PREDICTED_RANKS and the same full vector by the growth of `cost`. */
static double extrapolate(const plan_options *o, hk_tool_call call, const hk_tool_cost *cost)
{
    hk_tool_cost base;
    if (!whole(&o->op)) call.count = call.count * call.ranks / PREDICTED_RANKS;
    call.ranks = PREDICTED_RANKS;
    call.root = 0;
    hk_tool_plans *plans = plan_build_checked(&call, 0, &base);
    if (!plans) return -1;
    const double latency = hk_tool_plans_estimate(plans, &o->rates, 1, HK_TERM_LATENCY),
                 smallest = hk_tool_plans_estimate(plans, &o->rates, 1, HK_TERM_ALL),
                 full = hk_tool_plans_estimate(plans, &o->rates, 0, HK_TERM_ALL);
    hk_tool_plans_free(plans);
    if (latency < 0 || smallest < 0 || full < 0 || !hk_tool_cost_of(&call, &base)) return -1;
    return latency * (double)cost->rounds / (double)base.rounds +
           (smallest - latency) * (double)cost->messages / (double)base.messages +
           (base.busiest ? (full - smallest) * (double)cost->busiest / (double)base.busiest : 0);
}

/* Returns the time, or -1. The cost is by formula. No formula knows hosts, so with them the plans
 * are measured. */
static double cost_of(const plan_options *o, const hk_tool_call *call, hk_tool_cost *cost,
                      hk_tool_traffic *traffic)
{
    hk_tool_cost measured;
    if (!call->hosts && !hk_tool_cost_of(call, cost)) return -1;
    if (!call->hosts && call->ranks > PREDICTED_RANKS) return extrapolate(o, *call, cost);
    hk_tool_plans *plans = plan_build_checked(call, 0, call->hosts ? cost : &measured);
    if (!plans) return -1;
    const double us = hk_tool_plans_estimate(plans, &o->rates, 0, HK_TERM_ALL);
    hk_tool_plans_traffic(plans, traffic);
    hk_tool_plans_free(plans);
    return us;
}

/* One line an algorithm; the cheapest by the model is marked. */
static void compare(const plan_options *o, uint32_t ranks, size_t bytes)
{
    const size_t elem = hk_dtype_size(o->call.dtype);
    hk_tool_call call = o->call;
    const char *names[64];
    const size_t n = tool_algos(o->op.name, names);
    hk_tool_cost costs[64];
    hk_tool_traffic traffic[64] = {0};
    double us[64], least = -1;
    char text[32], hosts[PLAN_HOSTS_TEXT];
    call.ranks = ranks;
    if (plan_uniform_hosts(ranks, o->per_host, o->round_robin, hosts))
        call.hosts = plan_with_sites(hosts);
    call.count = o->counted ? o->count : plan_count(&o->op, o->call.dtype, ranks, bytes);
    printf("%s, %u ranks, %zu %s a %s\n", o->op.name, ranks, call.count, hk_dtype_name(call.dtype),
           whole(&o->op) ? "vector" : "block");
    printf("  %-20s %6s %8s %15s %15s %14s\n", "algorithm", "rounds", "messages", "busiest, bytes",
           "total, bytes", "estimated time");
    for (size_t i = 0; i < n; i++) {
        call.algorithm = names[i];
        us[i] = cost_of(o, &call, &costs[i], &traffic[i]);
        if (us[i] >= 0 && (least < 0 || us[i] < least)) least = us[i];
    }
    for (size_t i = 0; i < n; i++) {
        const hk_tool_cost *c = &costs[i];
        if (us[i] < 0)
            printf("  %-20s      - no formula, or not for this call\n", names[i]);
        else
            printf("  %-20s %6llu %8llu %15llu %15llu %14s%s\n", names[i],
                   (unsigned long long)c->rounds, (unsigned long long)c->messages,
                   (unsigned long long)c->busiest * elem, (unsigned long long)c->total * elem,
                   plan_time_text(us[i], text), us[i] <= least ? "  <" : "");
    }
    if (!call.hosts && ranks > PREDICTED_RANKS)
        printf("  times are extrapolated from %d ranks\n", PREDICTED_RANKS);
    if (!hk_tool_sites(call.hosts)) return;
    plan_print_traffic_header(true);
    for (size_t i = 0; i < n; i++)
        if (us[i] >= 0) plan_print_traffic(names[i], &traffic[i], true);
}

void plan_compare(const plan_options *o)
{
    for (size_t r = 0; r < o->nranks; r++)
        for (size_t b = 0; b < (o->counted || !o->nbytes ? 1 : o->nbytes); b++) {
            if (r || b) puts("");
            compare(o, o->ranks[r], o->nbytes ? o->bytes[b] : 0);
        }
    const hk_tool_path *near = &o->rates.near, *far = &o->rates.far;
    printf("\nestimated time: within a host %g us, %g us a message, %g GB/s", near->latency_us,
           2 * near->message_us, near->gb_per_s);
    if (o->call.hosts)
        printf("; between hosts %g us, %g us, %.3g GB/s", far->latency_us, 2 * far->message_us,
               o->rates.link_gb_per_s);
    puts("; <: the least");
    if (hk_tool_sites(o->call.hosts)) plan_print_uplinks(&o->rates);
}
