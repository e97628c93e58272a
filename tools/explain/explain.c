/* SPDX-License-Identifier: Apache-2.0
 * hocket explain: predicts how long each algorithm takes for a call, and says what the limit is. */
#include "common/output.h"
#include "common/plans.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MOST_RANKS = 128 };

typedef struct explain_options {
    hk_tool_call call;
    hk_tool_op op;
    hk_tool_rates rates;
    hk_tool_locality locality;
    char *layout; /* the hosts with their levels */
    uint32_t hosts;
    uint32_t sites;
    bool several_hosts;
    plan_placement placement;
    char links[2048];
    size_t bytes;
    double round_trip_us;
} explain_options;

typedef struct candidate {
    const char *name;
    hk_tool_prediction time;
    uint64_t remote; /* elements of the host that sends most to others */
    hk_tool_traffic traffic;
} candidate;

static explain_options given = {
    .call = {.ranks = 4, .dtype = HK_F32, .redop = HK_SUM, .slots = HK_TOOL_USUAL_SLOTS}};

/* ---- Command line */

static void take_links(struct argp_state *state, char *text)
{
    explain_options *o = &given;
    char copy[1024], *rest = copy, *item;
    size_t n = 0;
    if (strlen(text) >= sizeof copy) argp_error(state, "--link-rate: that list is too long");
    snprintf(copy, sizeof copy, "%s", text);
    while ((item = strsep(&rest, ","))) {
        const uint64_t rate = tool_rate(state, "--link-rate", item);
        if (o->hosts == MOST_RANKS) argp_error(state, "--link-rate: that list is too long");
        if (rate < 1000000)
            argp_error(state, "--link-rate %s: give rates such as 1gbit or 100mbit", item);
        if (!o->hosts++) o->rates.link_gb_per_s = (double)rate / 1e9;
        n += (size_t)snprintf(o->links + n, sizeof o->links - n, "%.3f ", (double)rate / 1e9);
    }
    if (o->hosts > 1) o->call.rates = o->links;
}

static void take_word(struct argp_state *state, char *text)
{
    if (state->arg_num == 1) {
        given.bytes = tool_size(state, "SIZE", text);
        return;
    }
    if (state->arg_num > 1)
        argp_error(state, "an operation and a size are enough: remove '%s'", text);
    tool_take_op(state, text, &given.op);
    given.call.op = given.op.name;
}

/* Without --hosts, all ranks are on one host. */
static void describe_layout(struct argp_state *state, explain_options *o)
{
    const size_t room = (o->call.hosts ? strlen(o->call.hosts) : 0) + 64;
    const uint32_t numa = o->locality.ranks_per_numa, l3 = o->locality.ranks_per_l3;
    if (numa > o->call.ranks || l3 > o->call.ranks)
        argp_error(state, "--ranks-per-numa and --ranks-per-l3 cannot exceed the %u ranks",
                   o->call.ranks);
    const char *hosts = o->call.hosts ? o->call.hosts : "";
    if ((numa && strstr(hosts, "numa")) || ((numa || l3) && strstr(hosts, "l3")))
        argp_error(state, "--hosts has groups: leave out --ranks-per-numa and --ranks-per-l3");
    char *text = o->layout = tool_alloc(room);
    const char *sites = strcasestr(hosts, "sites"); /* they follow the groups */
    if (!sites || !(numa || l3)) sites = hosts + strlen(hosts);
    size_t n = (size_t)(o->call.hosts ? snprintf(text, room, "%.*s", (int)(sites - hosts), hosts)
                                      : snprintf(text, room, "%u", o->call.ranks));
    n -= *sites && text[n - 1] == ' ';
    if (numa) n += (size_t)snprintf(text + n, room - n, " numa %u", numa);
    if (l3) n += (size_t)snprintf(text + n, room - n, " l3 %u", l3);
    if (*sites) snprintf(text + n, room - n, " %s", sites);
    if (plan_hosts(state, text) != o->call.ranks)
        argp_error(state, "--hosts and --ranks have different numbers of ranks");
    o->call.hosts = text;
}

static void check(struct argp_state *state)
{
    const explain_options *o = &given;
    uint32_t host[MOST_RANKS], last = 0;
    char error[HK_TOOL_TEXT];
    if (state->arg_num < 2)
        argp_error(state, "give an operation and a size: hocket explain all_reduce 16M");
    if (o->call.ranks > MOST_RANKS) argp_error(state, "%d ranks at most", MOST_RANKS);
    plan_place(state, &given.call, o->placement);
    describe_layout(state, &given);
    plan_place_sites(state, &given.call);
    given.sites = hk_tool_sites(o->call.hosts);
    if (o->sites && o->call.rates)
        argp_error(state, "a job with sites plans for equal links: give --link-rate one rate");
    if (hk_tool_hosts(o->call.hosts, host, MOST_RANKS, error))
        for (uint32_t r = 0; r < o->call.ranks; r++)
            last = host[r] > last ? host[r] : last;
    given.several_hosts = last > 0;
    if (o->round_trip_us > 0 && !last)
        argp_error(state, "--round-trip is that between hosts: add --hosts, such as 1+1");
    if (o->hosts > 1 && o->hosts != last + 1)
        argp_error(state, "--link-rate has %u rates, but there are %u hosts", o->hosts, last + 1);
}

static void take_hosts(struct argp_state *state, char *text)
{
    given.call.hosts = text;
    given.call.ranks = plan_hosts(state, text);
}

static void take_one_machine(struct argp_state *state, char *text) { given.rates.one_machine = 1; }

static const tool_option options[] = {
    {"ranks", "N", 1, "number of ranks (4)", .number = &given.call.ranks, .low = 1,
     .high = MOST_RANKS},
    {"wire", "FORMAT", 1, "compress inter-host traffic (`hocket info wire`)",
     .wire = &given.call.wire},
    {"hosts", "HOSTS", 1, PLAN_HOSTS_HELP, .parse = take_hosts},
    {"ranks-per-host", "N", 1, PLAN_PER_HOST_HELP, .number = &given.placement.per_host, .low = 1,
     .high = MOST_RANKS},
    {"ranks-per-numa", "N", 1, PLAN_NUMA_HELP, .number = &given.locality.ranks_per_numa, .low = 1,
     .high = MOST_RANKS},
    {"ranks-per-l3", "N", 1, PLAN_L3_HELP, .number = &given.locality.ranks_per_l3, .low = 1,
     .high = MOST_RANKS},
    {"link-rate", "RATE,...", 1,
     "rate of each host's link (1gbit), or a list with one for each host, such as "
     "1gbit,1gbit,100mbit",
     .parse = take_links},
    {"links", .flags = OPTION_ALIAS},
    {"round-trip", "TIME", 1, "round trip between hosts, such as 40ms (40us)",
     .microseconds = &given.round_trip_us},
    PLAN_SITE_OPTIONS(1),
    {"cpus", "N", 1, "CPUs of each host (one for each rank)", .integer = &given.rates.cpus,
     .low = 1, .high = 4096},
    {"one-machine", NULL, 1, "with --cpus: all hosts share these CPUs, as network namespaces do",
     .parse = take_one_machine},
    {"dtype", "TYPE", 1, "<types> (f32)", .dtype = &given.call.dtype},
    {0},
};

/* ---- Candidates */

/* false: the algorithm cannot do the call. */
static bool predict(explain_options *o, const char *name, candidate *c)
{
    hk_tool_cost cost;
    o->call.algorithm = name;
    hk_tool_plans *plans = plan_build_checked(&o->call, o->rates.cpus, &cost);
    if (!plans) return false;
    const bool good = hk_tool_plans_predict(plans, &o->rates, &c->time);
    c->name = name;
    c->remote = cost.remote;
    hk_tool_plans_traffic(plans, &c->traffic);
    hk_tool_plans_free(plans);
    return good;
}

static int by_time(const void *a, const void *b)
{
    const double x = ((const candidate *)a)->time.us, y = ((const candidate *)b)->time.us;
    return x < y ? -1 : x > y;
}

static size_t predict_all(explain_options *o, candidate *c, size_t room)
{
    hk_tool_algo a;
    size_t n = 0;
    for (size_t i = 0; n < room && hk_tool_algo_at(i, &a); i++)
        if (!strcmp(a.op, o->call.op) && predict(o, a.name, &c[n])) n++;
    qsort(c, n, sizeof *c, by_time);
    return n;
}

/* What its time is spent on, or what it sends more than the one that sends least. */
static void print_reason(const candidate *c, uint64_t least)
{
    const hk_tool_prediction *t = &c->time;
    if (t->percent < 50)
        printf("it waits for messages most of the time");
    else if (!strcmp(t->limit, "CPU"))
        printf("CPU %u is busy %d %% of the time", t->which, t->percent);
    else
        printf("the %s of %s %u is busy %d %% of the time",
               strcmp(t->limit, "site") ? "link" : "uplink",
               strncmp(t->limit, "link", 4) ? t->limit : "host", t->which, t->percent);
    if (least && c->remote * 10 > least * 11)
        printf("; a host sends %.1f times as many bytes", (double)c->remote / (double)least);
}

static void print(const candidate *c, size_t n, const char *chosen)
{
    uint64_t least = UINT64_MAX;
    for (size_t i = 0; i < n; i++)
        least = c[i].remote < least ? c[i].remote : least;
    for (size_t i = 0; i < n; i++) {
        char text[32];
        printf("  %-22s %10s   %s", c[i].name, plan_time_text(c[i].time.us, text),
               chosen && !strcmp(chosen, c[i].name) ? "chosen; " : "");
        print_reason(&c[i], least);
        puts("");
    }
}

/* Only if there are sites, or a host has several groups. */
static void print_traffic(const candidate *c, size_t n, bool has_sites)
{
    bool crosses = has_sites;
    for (size_t i = 0; i < n; i++)
        crosses = crosses || c[i].traffic.l3 > 0;
    if (crosses) plan_print_traffic_header(has_sites);
    for (size_t i = 0; crosses && i < n; i++)
        plan_print_traffic(c[i].name, &c[i].traffic, has_sites);
}

static const char doc[] =
    "Predicts how long each algorithm takes for a call, says which one the library chooses, and "
    "what the limit is."
    "\vThe prediction simulates the steps of all ranks in time order. SIZE is that of the full "
    "vector, as in hocket perf.\n\n"
    "Examples:\n"
    "  hocket explain all_reduce 16M --hosts 3+2+1 --round-trip 40ms\n"
    "  hocket explain all_reduce 16M --ranks 64 --ranks-per-numa 32 --ranks-per-l3 8\n"
    "  hocket explain all_gather 16M --hosts '12 numa 7+5 l3 4+3+3+2'\n"
    "  hocket explain all_reduce 16M --hosts 2+2+2+2 --sites 2+2 --uplink-rate 100mbit\n"
    "  hocket explain all_reduce 16M --hosts 1+1+1+1 --link-rate 1gbit,1gbit,1gbit,100mbit";

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_word,
                          .check = check,
                          .args_doc = "OPERATION SIZE",
                          .doc = doc};
    candidate candidates[64];
    hk_tool_rates_usual(&given.rates);
    tool_parse_syntax(&syntax, argc, argv, 0);
    if (given.round_trip_us > 0) given.rates.far.latency_us = given.round_trip_us / 2;
    given.call.latency_us = given.rates.far.latency_us;
    if (plan_uplinks().latency_us > given.call.latency_us)
        given.call.latency_us = plan_uplinks().latency_us;
    given.call.link_gb_per_s = given.rates.link_gb_per_s;
    given.call.count = plan_count(&given.op, given.call.dtype, given.call.ranks, given.bytes);
    const size_t n = predict_all(&given, candidates, sizeof candidates / sizeof *candidates);
    const char *chosen = hk_tool_choice(&given.call, given.rates.cpus);
    char text[32] = "";
    if (given.several_hosts) plan_time_text(2 * given.rates.far.latency_us, text);
    output_line(stdout, "%s of %zu bytes (the full vector), %s, %u ranks, hosts %s%s%s",
                given.call.op, given.bytes, hk_dtype_name(given.call.dtype), given.call.ranks,
                given.call.hosts, *text ? ", round trip " : "", text);
    if (given.sites) printf("%u sites, ", given.sites);
    if (given.sites) plan_print_uplinks(&given.rates);
    print(candidates, n, chosen);
    print_traffic(candidates, n, given.sites > 0);
    free(given.layout);
    return n ? TOOL_OK : TOOL_WRONG_DATA;
}

const tool_command tool_command_explain = {
    "explain", "predicts the times of a call's algorithms, and says why one is chosen", run};
