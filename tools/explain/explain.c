/* SPDX-License-Identifier: Apache-2.0
 * hocket explain: predicts how long each algorithm takes for a call, and says what the limit is. */
#include "common/output.h"
#include "common/plans.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MOST_RANKS = 128 };

typedef struct explain_options {
    char *hosts; /* with their levels */
    hki_layout *layout;
    char links[2048];
    uint32_t nlinks;
    size_t bytes;
    double round_trip_us;
} explain_options;

typedef struct candidate {
    const hki_algo *algo;
    hki_prediction time;
    uint64_t remote; /* elements of the host that sends most to others */
    hki_traffic traffic;
} candidate;

static explain_options given;

/* ---- Command line */

static void take_links(struct argp_state *state, char *text)
{
    explain_options *o = &given;
    size_t n = 0;
    for (char *item; (item = strsep(&text, ","));) {
        const uint64_t rate = tool_rate(state, "--link-rate", item);
        if (o->nlinks == MOST_RANKS) argp_error(state, "--link-rate: that list is too long");
        if (rate < 1000000)
            argp_error(state, "--link-rate %s: give rates such as 1gbit or 100mbit", item);
        if (!o->nlinks++) plan_given.rates.link_ps = tool_byte_ps((double)rate / 1e9);
        n += (size_t)snprintf(o->links + n, sizeof o->links - n, "%.3f ", (double)rate / 1e9);
    }
}

static void take_word(struct argp_state *state, char *text)
{
    if (state->arg_num == 1) {
        given.bytes = tool_size(state, "SIZE", text);
        return;
    }
    if (state->arg_num > 1)
        argp_error(state, "an operation and a size are enough: remove '%s'", text);
    plan_given.call.op = tool_take_op(state, text, true);
}

/* Without --hosts, all ranks are on one host. */
static void describe_layout(struct argp_state *state, plan_shared *o)
{
    const size_t room = (o->hosts ? strlen(o->hosts) : 0) + 64;
    const uint32_t numa = o->per_numa, l3 = o->per_l3;
    if (numa > o->call.ranks || l3 > o->call.ranks)
        argp_error(state, "--ranks-per-numa and --ranks-per-l3 cannot exceed the %u ranks",
                   o->call.ranks);
    const char *hosts = o->hosts ? o->hosts : "";
    if ((numa && strstr(hosts, "numa")) || ((numa || l3) && strstr(hosts, "l3")))
        argp_error(state, "--hosts has groups: leave out --ranks-per-numa and --ranks-per-l3");
    char *text = given.hosts = tool_alloc(room);
    const char *sites = strcasestr(hosts, "sites"); /* they follow the groups */
    if (!sites || !(numa || l3)) sites = hosts + strlen(hosts);
    size_t n = (size_t)(o->hosts ? snprintf(text, room, "%.*s", (int)(sites - hosts), hosts)
                                 : snprintf(text, room, "%u", o->call.ranks));
    n -= *sites && text[n - 1] == ' ';
    if (numa) n += (size_t)snprintf(text + n, room - n, " numa %u", numa);
    if (l3) n += (size_t)snprintf(text + n, room - n, " l3 %u", l3);
    if (*sites) snprintf(text + n, room - n, " %s", sites);
    o->hosts = text;
}

static void check(struct argp_state *state)
{
    plan_shared *o = &plan_given;
    if (state->arg_num < 2)
        argp_error(state, "give an operation and a size: hocket explain all_reduce 16M");
    if (o->call.ranks > MOST_RANKS) argp_error(state, "%d ranks at most", MOST_RANKS);
    plan_place(state);
    describe_layout(state, o);
    const hki_layout *l = plan_layout(state);
    if (l->ranks != o->call.ranks)
        argp_error(state, "--hosts and --ranks have different numbers of ranks");
    if (l->sites && given.nlinks > 1)
        argp_error(state, "a job with sites plans for equal links: give --link-rate one rate");
    if (given.round_trip_us > 0 && l->hosts == 1)
        argp_error(state, "--round-trip is that between hosts: add --hosts, such as 1+1");
    if (given.nlinks > 1 && given.nlinks != l->hosts)
        argp_error(state, "--link-rate has %u rates, but there are %u hosts", given.nlinks,
                   l->hosts);
    if (given.nlinks > 1) o->links = given.links;
    given.layout = plan_layout(state);
    if (given.round_trip_us > 0) o->rates.far.latency_ns = tool_ns(given.round_trip_us / 2);
}

static const tool_option options[] = {
    {"ranks", "N", 1, "number of ranks (4)", .number = &plan_given.call.ranks, .low = 1,
     .high = MOST_RANKS},
    {"wire", "FORMAT", 1, "compress inter-host traffic (`hocket info wire`)",
     .wire = &plan_given.call.codec},
    PLAN_HOSTS_OPTION(plan_take_hosts),
    {"ranks-per-host", "N", 1, PLAN_PER_HOST_HELP, .number = &plan_given.per_host, .low = 1,
     .high = MOST_RANKS},
    {"ranks-per-numa", "N", 1, PLAN_NUMA_HELP, .number = &plan_given.per_numa, .low = 1,
     .high = MOST_RANKS},
    {"ranks-per-l3", "N", 1, PLAN_L3_HELP, .number = &plan_given.per_l3, .low = 1,
     .high = MOST_RANKS},
    {"link-rate", "RATE,...", 1,
     "rate of each host's link (1gbit), or a list with one for each host, such as "
     "1gbit,1gbit,100mbit",
     .parse = take_links},
    {"links", .flags = OPTION_ALIAS},
    {"round-trip", "TIME", 1, "round trip between hosts, such as 40ms (40us)",
     .microseconds = &given.round_trip_us},
    PLAN_SITE_OPTIONS(1),
    {"cpus", "N", 1, "CPUs of each host (one for each rank)", .number = &plan_given.rates.cpus,
     .low = 1, .high = 4096},
    {"one-machine", NULL, 1, "with --cpus: all hosts share these CPUs, as network namespaces do",
     .flag = &plan_given.rates.one_machine},
    {"dtype", "TYPE", 1, "<types> (f32)", .dtype = &plan_given.call.dtype},
    {0},
};

/* ---- Candidates */

/* false: the algorithm cannot do the call. */
static bool predict(const hki_algo *algo, candidate *c)
{
    hki_check_report report;
    hki_plans *plans = plan_build_checked(algo, plan_given.call, &report);
    if (!plans) return false;
    *c = (candidate){.algo = algo, .remote = report.remote, .traffic = hki_plans_traffic(plans)};
    const bool good = hki_estimate(plans, &plan_given.rates, &c->time);
    hki_plans_free(plans);
    return good;
}

static int by_time(const void *a, const void *b)
{
    return COMPARE(((const candidate *)a)->time.ns, ((const candidate *)b)->time.ns);
}

static size_t predict_all(candidate *c, size_t room)
{
    size_t n = 0;
    HKI_EACH_ALGO (algo, plan_given.call.op)
        if (n < room && predict(algo, &c[n])) n++;
    qsort(c, n, sizeof *c, by_time);
    return n;
}

/* What its time is spent on, or what it sends more than the one that sends least. */
static void print_reason(const candidate *c, uint64_t least)
{
    static const char *const limits[] = {[HKI_LIMIT_CPU] = "CPU",
                                         [HKI_LIMIT_LINK] = "the link of host",
                                         [HKI_LIMIT_UPLINK] = "the uplink of site",
                                         [HKI_LIMIT_LEVEL + HKI_NUMA] = "the link of NUMA node",
                                         [HKI_LIMIT_LEVEL + HKI_L3] = "the link of L3 group"};
    const hki_prediction *t = &c->time;
    if (t->percent < 50)
        printf("it waits for messages most of the time");
    else
        printf("%s %u is busy %u %% of the time", limits[t->limit], t->which, t->percent);
    if (least && c->remote * 10 > least * 11)
        printf("; a host sends %.1f times as many bytes", (double)c->remote / (double)least);
}

static void print(const candidate *c, size_t n, const hki_algo *chosen)
{
    uint64_t least = UINT64_MAX;
    for (size_t i = 0; i < n; i++)
        least = c[i].remote < least ? c[i].remote : least;
    for (size_t i = 0; i < n; i++) {
        char text[32];
        printf("  %-22s %10s   %s", c[i].algo->name,
               plan_time_text((double)c[i].time.ns / 1000, text),
               chosen == c[i].algo ? "chosen; " : "");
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
        plan_print_traffic(c[i].algo->name, &c[i].traffic, has_sites);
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
    hki_call *call = &plan_given.call;
    call->ranks = 4;
    call->slots = HK_TOOL_USUAL_SLOTS;
    plan_parse(&syntax, argc, argv, 0);
    hki_estimate_latency(given.layout, &plan_given.rates);
    call->count = plan_count(call, given.bytes);
    const size_t n = predict_all(candidates, HKI_COUNT(candidates));
    const hki_layout *sites = given.layout->sites;
    char text[32] = "";
    if (given.layout->hosts > 1) plan_time_text(plan_given.rates.far.latency_ns / 500.0, text);
    output_line(stdout, "%s of %zu bytes (the full vector), %s, %u ranks, hosts %s%s%s%s%s",
                hki_op_name(call->op), given.bytes, hk_dtype_name(call->dtype), call->ranks,
                given.hosts, plan_given.sites ? " sites " : "",
                plan_given.sites ? plan_given.sites : "", *text ? ", round trip " : "", text);
    if (sites) printf("%u sites, ", sites->hosts);
    if (sites) plan_print_uplinks();
    print(candidates, n, hki_estimate_choice(*call, plan_given.rates.cpus));
    print_traffic(candidates, n, sites);
    free(given.hosts);
    return n ? TOOL_OK : TOOL_WRONG_DATA;
}

const tool_command tool_command_explain = {
    "explain", "predicts the times of a call's algorithms, and says why one is chosen", run};
