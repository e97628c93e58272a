/* SPDX-License-Identifier: Apache-2.0
 * Options, input and output of the commands that work on plans. */
#include "plans.h"

#include "input.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

uint32_t plan_hosts(struct argp_state *state, const char *text)
{
    char error[HK_TOOL_TEXT];
    const uint32_t ranks = hk_tool_hosts(text, NULL, 0, error);
    if (!ranks) argp_error(state, "--hosts %s: %s", text, error);
    return ranks;
}

bool plan_uniform_hosts(uint32_t ranks, uint32_t per_host, bool round_robin,
                        char text[PLAN_HOSTS_TEXT])
{
    text[0] = 0;
    if (!ranks || ranks > PLAN_HOSTS_TEXT / 5 || !per_host || ranks % per_host) return false;
    if (per_host == ranks) { /* a single number counts the ranks of the only host */
        snprintf(text, PLAN_HOSTS_TEXT, "%u", ranks);
        return true;
    }
    for (uint32_t rank = 0, at = 0; rank < ranks; rank++)
        at += (uint32_t)snprintf(text + at, PLAN_HOSTS_TEXT - at, "%s%u", rank ? " " : "",
                                 round_robin ? rank % (ranks / per_host) : rank / per_host);
    return true;
}

void plan_place(struct argp_state *state, hk_tool_call *call, plan_placement p)
{
    static char hosts[PLAN_HOSTS_TEXT];
    if (!p.per_host) return;
    if (call->hosts) argp_error(state, "--hosts or --ranks-per-host, not both");
    if (!plan_uniform_hosts(call->ranks, p.per_host, p.round_robin, hosts) && !p.any_ranks)
        argp_error(state, "--ranks %u is not a multiple of --ranks-per-host %u", call->ranks,
                   p.per_host);
    call->hosts = hosts;
}

plan_site_options plan_sites;

hk_tool_uplinks plan_uplinks(void)
{
    return (hk_tool_uplinks){(double)plan_sites.uplink_bytes_per_s / 1e9,
                             plan_sites.round_trip_us / 2};
}

const char *plan_with_sites(const char *hosts)
{
    static char text[4 * PLAN_HOSTS_TEXT];
    if (!plan_sites.text) return hosts;
    if (snprintf(text, sizeof text, "%s sites %s", hosts, plan_sites.text) >= (int)sizeof text)
        tool_fail(TOOL_USAGE, "--hosts and --sites are too long");
    return text;
}

void plan_place_sites(struct argp_state *state, hk_tool_call *call)
{
    const char *text = plan_sites.text;
    if (text && call->hosts && strcasestr(call->hosts, "sites"))
        argp_error(state, "--hosts has sites: leave out --sites");
    if (text && call->hosts) call->hosts = plan_with_sites(call->hosts);
    if (hk_tool_sites(call->hosts)) return;
    if (text && call->hosts && !hk_tool_hosts(call->hosts, NULL, 0, (char[HK_TOOL_TEXT]){0}))
        argp_error(state,
                   "--sites %s: give all hosts of --hosts or --ranks-per-host a site, as in 2+2 "
                   "or \"0 1 0 1\" for four",
                   text);
    if (text)
        argp_error(state,
                   "--sites %s: there must be two sites or more, and fewer than hosts, as in "
                   "--hosts 1+1+1+1 --sites 2+2",
                   text);
    if (plan_sites.uplink_bytes_per_s || plan_sites.round_trip_us > 0)
        argp_error(state, "--uplink-rate and --site-round-trip need --sites");
}

void plan_print_uplinks(const hk_tool_rates *rates)
{
    const hk_tool_uplinks given = plan_uplinks();
    const double us = rates->far.latency_us;
    char time[32];
    printf("uplinks of %.3g GB/s, round trip between sites %s\n",
           given.gb_per_s > 0 ? given.gb_per_s : rates->link_gb_per_s,
           plan_time_text(2 * (given.latency_us > us ? given.latency_us : us), time));
}

hk_tool_plans *plan_read(const char *path)
{
    /* `hocket plan` prints up to half of this, for 4096 ranks. */
    static const input_format format = {"a plan file", UINT64_C(8) << 30, hk_tool_plans_may_start};
    char error[HK_TOOL_TEXT];
    size_t len;
    FILE *f = strcmp(path, "-") ? fopen(path, "r") : stdin;
    if (!f) tool_fail(TOOL_USAGE, "%s: neither an operation nor a file: %s", path, strerror(errno));
    char *text = input_read(f, path, &format, &len);
    if (f != stdin) fclose(f);
    hk_tool_plans *plans = hk_tool_plans_read(text, len, error);
    free(text);
    if (!plans) tool_fail(TOOL_USAGE, "%s: %s", path, error);
    return plans;
}

hk_tool_plans *plan_build_checked(const hk_tool_call *call, int cpus, hk_tool_cost *measured)
{
    char error[HK_TOOL_TEXT];
    hk_tool_report report;
    hk_tool_call planned = *call;
    const uint32_t slots = hk_tool_slots(call, cpus);
    if (slots > HK_TOOL_USUAL_SLOTS) planned.slots = slots;
    hk_tool_plans *plans = hk_tool_plans_build(&planned, HK_TOOL_ALL_RANKS, error);
    if (!plans) return NULL;
    const hk_tool_uplinks uplinks = plan_uplinks();
    hk_tool_plans_set_uplinks(plans, &uplinks);
    hk_tool_plans_check(plans, &report);
    *measured = report.cost;
    if (!report.status) return plans;
    hk_tool_plans_free(plans);
    return NULL;
}

void plan_write(const hk_tool_plans *plans, uint32_t rank, size_t chunk, unsigned depth, FILE *to)
{
    const size_t room = 1 + hk_tool_plans_print(plans, rank, chunk, depth, NULL, 0);
    char *text = tool_alloc(room);
    hk_tool_plans_print(plans, rank, chunk, depth, text, room);
    fputs(text, to);
    free(text);
}

size_t plan_count(const hk_tool_op *op, hk_dtype dtype, uint32_t ranks, size_t bytes)
{
    const size_t blocks = op->in.holds == HK_TOOL_VECTOR ? 1 : ranks;
    const size_t fits = bytes / blocks / hk_dtype_size(dtype);
    return op->in.holds == HK_TOOL_NOTHING ? 0 : fits ? fits : 1;
}

const char *plan_time_text(double us, char text[32])
{
    if (us < 0)
        snprintf(text, 32, "-");
    else if (us < 1e3)
        snprintf(text, 32, "%.1f us", us);
    else if (us < 1e6)
        snprintf(text, 32, "%.2f ms", us / 1e3);
    else
        snprintf(text, 32, "%.2f s", us / 1e6);
    return text;
}

void plan_print_traffic_header(bool has_sites)
{
    printf("\n%-30s %15s %15s %15s", "bytes between", "hosts", "NUMA nodes", "L3 groups");
    if (has_sites) printf(" %15s", "sites");
    puts("");
}

void plan_print_traffic(const char *name, const hk_tool_traffic *t, bool has_sites)
{
    printf("  %-28s %15.0f %15.0f %15.0f", name, t->hosts, t->numa, t->l3);
    if (has_sites) printf(" %15.0f", t->sites);
    puts("");
}

size_t plan_rank_list(struct argp_state *state, char *text, long low, long high, uint32_t *ranks)
{
    size_t n = 0;
    for (char *item; (item = strsep(&text, ",")); n++) {
        if (n == PLAN_LIST) argp_error(state, "--ranks: %d entries at most", PLAN_LIST);
        ranks[n] = (uint32_t)tool_number(state, "--ranks", item, low, high);
    }
    return n;
}

size_t plan_size_list(struct argp_state *state, char *text, size_t *bytes)
{
    size_t n = 0;
    for (char *item; (item = strsep(&text, ",")); n++) {
        if (n == PLAN_LIST) argp_error(state, "--bytes: %d entries at most", PLAN_LIST);
        bytes[n] = tool_size(state, "--bytes", item);
    }
    return n;
}
