/* SPDX-License-Identifier: Apache-2.0
 * hocket plan: computes the cost of algorithms by their formulas, from their plans, and as an
 * estimated time. */
#include "plan.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Is the call's count that of the full vector, not of one block? */
static bool whole(const hk_tool_op *op) { return op->in.holds == HK_TOOL_VECTOR; }

size_t plan_count(const hk_tool_op *op, hk_dtype dtype, uint32_t ranks, size_t bytes)
{
    const size_t blocks = whole(op) ? 1 : ranks, fits = bytes / blocks / hk_dtype_size(dtype);
    return op->in.holds == HK_TOOL_NOTHING ? 0 : fits ? fits : 1;
}

/* ---- The model */

const plan_model plan_model_usual = {15, 20, 2.9, 50, 0.12};

/* The keys are the places of the fields below, from 1. */
static const struct argp_option model_options[] = {
    {NULL, 0, NULL, 0, "Estimated time:", 4},
    {"alpha", 1, "US", 0, "latency: microseconds for each round (15)", 4},
    {"issue", 2, "US", 0, "microseconds for each message of the busiest rank (20)", 4},
    {"beta", 3, "GB/S", 0, "bandwidth of a rank (2.9)", 4},
    {"remote-alpha", 4, "US", 0, "with --hosts: latency between hosts (50)", 4},
    {"remote-beta", 5, "GB/S", 0,
     "with --hosts: bandwidth between hosts, which the ranks of a host share (0.12)", 4},
    {0},
};

static error_t take_model(int key, char *text, struct argp_state *state)
{
    plan_model *m = state->input;
    double *const fields[] = {&m->alpha, &m->issue, &m->beta, &m->remote_alpha, &m->remote_beta};
    if (key < 1 || key > (int)(sizeof fields / sizeof *fields)) return ARGP_ERR_UNKNOWN;
    char option[32];
    snprintf(option, sizeof option, "--%s", model_options[key].name);
    double *field = fields[key - 1];
    const bool rate = field == &m->beta || field == &m->remote_beta;
    *field = rate ? tool_gb_per_s(state, option, text) : tool_microseconds(state, option, text);
    return 0;
}

const struct argp plan_model_argp = {.options = model_options, .parser = take_model};

static double model_us(const plan_model *m, const hk_tool_cost *c, size_t elem)
{
    return (double)(c->rounds - c->remote_rounds) * m->alpha +
           (double)c->remote_rounds * m->remote_alpha + (double)c->messages * m->issue +
           (double)(c->busiest * elem) / (1e3 * m->beta) +
           (double)(c->remote * elem) / (1e3 * m->remote_beta);
}

const char *plan_time_text(double us, char text[32])
{
    if (us < 1e3)
        snprintf(text, 32, "%.1f us", us);
    else if (us < 1e6)
        snprintf(text, 32, "%.2f ms", us / 1e3);
    else
        snprintf(text, 32, "%.2f s", us / 1e6);
    return text;
}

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

void plan_print_cost(const plan_options *o, const hk_tool_call *call, const hk_tool_cost *m)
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
    if (unequal)
        printf(
            "  %u does not divide %zu: blocks are not equally long, for which the formula stands\n",
            call->ranks, call->count);
    if (o->op.has_counts && stated)
        puts("  the formula stands for blocks that are all as long as the longest");
    printf("  estimated time  %s\n", plan_time_text(model_us(&o->model, m, elem), text));
}

/* By formula. No formula knows hosts, so with them the plans are measured. */
static bool cost_of(const hk_tool_call *call, hk_tool_cost *cost)
{
    char error[HK_TOOL_TEXT];
    hk_tool_report report;
    if (!call->hosts) return hk_tool_cost_of(call, cost);
    hk_tool_plans *plans = hk_tool_plans_build(call, HK_TOOL_ALL_RANKS, error);
    if (!plans) return false;
    hk_tool_plans_check(plans, &report);
    hk_tool_plans_free(plans);
    *cost = report.cost;
    return !report.status;
}

/* One line an algorithm; the cheapest by the model is marked. */
static void compare(const plan_options *o, uint32_t ranks, size_t bytes)
{
    const size_t elem = hk_dtype_size(o->call.dtype);
    hk_tool_call call = o->call;
    hk_tool_algo a;
    double least = -1;
    char text[32], hosts[HK_TOOL_HOSTS_TEXT];
    call.ranks = ranks;
    if (hk_tool_uniform_hosts(ranks, o->per_host, o->round_robin, hosts)) call.hosts = hosts;
    call.count = o->counted ? o->count : plan_count(&o->op, o->call.dtype, ranks, bytes);
    printf("%s, %u ranks, %zu %s a %s\n", o->op.name, ranks, call.count, hk_dtype_name(call.dtype),
           whole(&o->op) ? "vector" : "block");
    printf("  %-20s %6s %8s %15s %15s %14s\n", "algorithm", "rounds", "messages", "busiest, bytes",
           "total, bytes", "estimated time");
    for (int pass = 0; pass < 2; pass++) {
        for (size_t i = 0; hk_tool_algo_at(i, &a); i++) {
            hk_tool_cost c;
            if (strcmp(a.op, o->op.name)) continue;
            call.algorithm = a.name;
            const bool stated = cost_of(&call, &c);
            const double us = stated ? model_us(&o->model, &c, elem) : -1;
            if (pass == 0) {
                if (stated && (least < 0 || us < least)) least = us;
            } else if (stated) {
                printf("  %-20s %6llu %8llu %15llu %15llu %14s%s\n", a.name,
                       (unsigned long long)c.rounds, (unsigned long long)c.messages,
                       (unsigned long long)(c.busiest * elem), (unsigned long long)(c.total * elem),
                       plan_time_text(us, text), us <= least ? "  <" : "");
            } else {
                printf("  %-20s      - no formula, or not for this call\n", a.name);
            }
        }
    }
}

void plan_compare(const plan_options *o)
{
    for (size_t r = 0; r < o->nranks; r++)
        for (size_t b = 0; b < (o->counted || !o->nbytes ? 1 : o->nbytes); b++) {
            if (r || b) puts("");
            compare(o, o->ranks[r], o->nbytes ? o->bytes[b] : 0);
        }
    const plan_model *m = &o->model;
    printf("\nestimated time = rounds * %g us + messages * %g us + busiest / %g GB/s", m->alpha,
           m->issue, m->beta);
    if (o->call.hosts) printf("; between hosts %g us and %g GB/s", m->remote_alpha, m->remote_beta);
    puts("; <: the least");
}
