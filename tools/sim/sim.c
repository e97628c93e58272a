/* SPDX-License-Identifier: Apache-2.0
 * hocket sim: simulates one operation of very many ranks. */
#include "sim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

typedef struct sim_options {
    hk_tool_op op;
    const char *algorithm; /* NULL: all */
    uint32_t ranks[PLAN_LIST];
    size_t bytes[PLAN_LIST], nranks, nbytes;
    hk_tool_cluster cluster;
    hk_tool_locality locality;
    bool svg;
} sim_options;

static sim_options given = {.ranks = {1024},
                            .nranks = 1,
                            .bytes = {1 << 10, 64 << 10, 1 << 20, 64 << 20},
                            .nbytes = 4,
                            .cluster = {.ranks_per_host = 1}};

/* ---- Command line */

/* "N:X" */
static uint32_t some(struct argp_state *state, const char *option, char *text,
                     double (*parse)(struct argp_state *, const char *, const char *), double *x)
{
    char *colon = strchr(text, ':');
    if (!colon) {
        argp_error(state, "%s %s: give two numbers, such as 4:100", option, text);
        return 0;
    }
    *colon = 0;
    *x = parse(state, option, colon + 1);
    return (uint32_t)tool_number(state, option, text, 1, 1 << 20);
}

static void take_network(struct argp_state *state, char *text)
{
    hk_tool_cluster *c = &given.cluster;
    char copy[128], *rest = copy;
    uint64_t hosts = 0, uplinks = 0;
    c->hosts_per_switch = c->uplinks = 0;
    if (hki_name_is(text, "star")) return;
    snprintf(copy, sizeof copy, "%s", text);
    const char *shape = strsep(&rest, ":"), *size = strsep(&rest, ":");
    if (!hki_name_is(shape, "fat-tree") || !size ||
        !hki_parse_integer(size, 2, UINT32_MAX, &hosts) ||
        !hki_parse_integer(rest && *rest ? rest : size, 1, hosts, &uplinks))
        argp_error(state, "--network %s: give star, fat-tree:32 or fat-tree:32:8", text);
    c->hosts_per_switch = (uint32_t)hosts;
    c->uplinks = (uint32_t)uplinks;
}

static void take_word(struct argp_state *state, char *text)
{
    sim_options *o = &given;
    const char *names[64];
    hk_tool_op op;
    size_t n = 0;
    if (!o->op.name) {
        for (size_t i = 0; n < 64 && hk_tool_op_at(i, &op); i++)
            if (op.collective && !op.has_counts) names[n++] = op.name;
        tool_op(names[tool_word(state, "operation", text, names, n)], &o->op);
        return;
    }
    if (o->algorithm) argp_error(state, "only an operation and an algorithm: remove '%s'", text);
    n = tool_algos(o->op.name, names);
    o->algorithm = names[tool_word(state, "algorithm", text, names, n)];
}

static void check(struct argp_state *state)
{
    const sim_options *o = &given;
    const uint32_t q = o->cluster.ranks_per_host;
    if (!o->op.name) argp_error(state, "no operation: try `hocket sim all_reduce --ranks 4096`");
    if (!plan_sites.text) plan_place_sites(state, &(hk_tool_call){0});
    given.locality.sites = plan_sites.text;
    given.locality.uplinks = plan_uplinks();
    if (o->svg && o->nranks > 1) argp_error(state, "--svg is for one number of ranks");
    for (size_t i = 0; i < o->nranks; i++)
        if (o->ranks[i] % q)
            argp_error(state, "%u ranks cannot be divided into hosts of %u", o->ranks[i], q);
    if (o->locality.ranks_per_numa > q || o->locality.ranks_per_l3 > q)
        argp_error(
            state,
            "--ranks-per-numa and --ranks-per-l3 cannot exceed --ranks-per-host, which is %u", q);
}

static void take_ranks(struct argp_state *state, char *text)
{
    given.nranks = plan_rank_list(state, text, 2, 1 << 20, given.ranks);
}

static void take_bytes(struct argp_state *state, char *text)
{
    given.nbytes = plan_size_list(state, text, given.bytes);
}

static void take_link_rate(struct argp_state *state, char *text)
{
    given.cluster.rates.link_gb_per_s = (double)tool_rate(state, "--link-rate", text) / 1e9;
}

static void take_slow(struct argp_state *state, char *text)
{
    hk_tool_cluster *c = &given.cluster;
    c->slow_hosts = some(state, "--slow", text, tool_gb_per_s, &c->slow_gb_per_s);
}

static void take_late(struct argp_state *state, char *text)
{
    hk_tool_cluster *c = &given.cluster;
    c->late_ranks = some(state, "--late", text, tool_microseconds, &c->late_us);
}

static const tool_option options[] = {
    {"ranks", "N,...", 1, "numbers of ranks, up to 1048576 (1024)", .parse = take_ranks},
    {"ranks-per-host", "N", 1, "consecutive ranks on each host (1)",
     .number = &given.cluster.ranks_per_host, .low = 1, .high = 1024},
    {"ranks-per-numa", "N", 1, PLAN_NUMA_HELP, .number = &given.locality.ranks_per_numa, .low = 1,
     .high = 1024},
    {"ranks-per-l3", "N", 1, PLAN_L3_HELP, .number = &given.locality.ranks_per_l3, .low = 1,
     .high = 1024},
    {"bytes", "B,...", 1, "sizes of the full vector (1K,64K,1M,64M)", .parse = take_bytes},
    {"network", "SHAPE", 2,
     "star: one switch for all hosts (the default). fat-tree:32 has 32 hosts on each switch, and "
     "as many links up; fat-tree:32:8 has 8 links up",
     .parse = take_network},
    {"latency", "US", 2, "microseconds of a message between hosts (20)",
     .microseconds = &given.cluster.rates.far.latency_us},
    {"link-rate", "RATE", 2, "rate of each host's link (100gbit)", .parse = take_link_rate},
    {"bandwidth", "GB/S", 2, "older form of --link-rate",
     .gb_per_s = &given.cluster.rates.link_gb_per_s},
    {"message", "US", 2, "CPU time to send a message to another host, and to read one (10)",
     .microseconds = &given.cluster.rates.far.message_us},
    {"copy", "GB/S", 2, "how fast a CPU copies to the network (3.3)",
     .gb_per_s = &given.cluster.rates.far.gb_per_s},
    PLAN_SITE_OPTIONS(2),
    {"slow", "N:GB/S", 3, "the links of N hosts have another bandwidth", .parse = take_slow},
    {"late", "N:US", 3, "N ranks make the call so much later than the others", .parse = take_late},
    {"svg", NULL, 4, "print a picture of the times instead", .flag = &given.svg},
    {0},
};

/* ---- Simulations */

static void fill(const sim_options *o, uint32_t ranks, sim_table *t)
{
    hk_tool_algo a;
    *t = (sim_table){.op = o->op.name, .ranks = ranks, .bytes = o->bytes, .nbytes = o->nbytes};
    for (size_t i = 0; t->nrows < 32 && hk_tool_algo_at(i, &a); i++) {
        if (strcmp(a.op, o->op.name) || (o->algorithm && strcmp(a.name, o->algorithm))) continue;
        /* Their ranks are not alike, so they take long to simulate, and no job would use them. */
        if (!o->algorithm && !o->locality.sites && a.by_site) continue;
        sim_row *row = &t->rows[t->nrows++];
        row->algorithm = a.name;
        for (size_t k = 0; k < o->nbytes; k++) {
            const size_t blocks = o->op.in.holds == HK_TOOL_VECTOR ? 1 : ranks;
            const hk_tool_call call = {.op = a.op,
                                       .algorithm = a.name,
                                       .ranks = ranks,
                                       .count = o->bytes[k] / blocks / sizeof(float),
                                       .dtype = HK_F32,
                                       .redop = HK_SUM};
            char error[HK_TOOL_TEXT];
            const hk_status status = hk_tool_simulate_locality(
                &call, &o->cluster, &o->locality, &row->at[k], &row->traffic[k], error);
            if (status && !*row->error) snprintf(row->error, sizeof row->error, "%s", error);
        }
    }
}

static const sim_row *fastest_of(const sim_table *t, size_t size)
{
    const sim_row *best = NULL;
    for (size_t i = 0; i < t->nrows; i++) {
        const double us = t->rows[i].at[size].us;
        if (us > 0 && (!best || us < best->at[size].us)) best = &t->rows[i];
    }
    return best;
}

static bool possible(const sim_table *t)
{
    bool any = false;
    for (size_t k = 0; k < t->nbytes; k++)
        any = any || fastest_of(t, k);
    return any;
}

/* ---- Tables */

static const char *link_text(const hk_tool_link *l, char text[64])
{
    if (!l->level)
        snprintf(text, 64, "%s host %u", l->down ? "to" : "from", l->group);
    else if (l->level == HK_TOOL_SITE_LEVEL)
        snprintf(text, 64, "%s site %u", l->down ? "to" : "from", l->group);
    else
        snprintf(text, 64, "%s of %s %u, number %u", l->down ? "downlink" : "uplink",
                 l->level == 1 ? "switch" : "group", l->group, l->number);
    return text;
}

static void print_sizes(const char *first, int width, const sim_options *o)
{
    char text[32];
    fputs(first, stdout);
    for (size_t k = 0; k < o->nbytes; k++)
        printf(" %*s", width, tool_size_text(o->bytes[k], text));
    puts("");
}

/* What limits the fastest algorithm of each size. */
static void print_limits(const sim_table *t)
{
    char time[32], size[32], link[64];
    puts("");
    for (size_t k = 0; k < t->nbytes; k++) {
        const sim_row *best = fastest_of(t, k);
        if (!best) continue;
        const hk_tool_simulation *s = &best->at[k];
        printf("%-5s %s, %s: the busiest rank computes %.0f %% of it, the busiest link (%s) "
               "transfers %.0f %%\n",
               tool_size_text(t->bytes[k], size), best->algorithm, plan_time_text(s->us, time),
               100 * s->rank_us / s->us, link_text(&s->link, link), 100 * s->link_us / s->us);
    }
}

/* Of the fastest algorithm of each size. */
static void print_traffic(const sim_table *t, bool has_sites)
{
    char size[32], name[80];
    plan_print_traffic_header(has_sites);
    for (size_t k = 0; k < t->nbytes; k++) {
        const sim_row *best = fastest_of(t, k);
        if (!best) continue;
        snprintf(name, sizeof name, "%-5s %s", tool_size_text(t->bytes[k], size), best->algorithm);
        plan_print_traffic(name, &best->traffic[k], has_sites);
    }
}

/* "all_reduce by ring: why" without the names, which stand in the table. */
static const char *reason(const sim_row *row)
{
    const char *colon = strstr(row->error, ": ");
    return colon ? colon + 2 : row->error;
}

/* Each once. */
static void print_reasons(const sim_table *t)
{
    for (size_t i = 0; i < t->nrows; i++) {
        bool again = !*t->rows[i].error;
        for (size_t j = 0; !again && j < i; j++)
            again = !strcmp(reason(&t->rows[i]), reason(&t->rows[j]));
        if (!again) printf("\n- : %s\n", reason(&t->rows[i]));
    }
}

static void print_table(const sim_options *o, const sim_table *t)
{
    char text[32];
    print_sizes("bytes                  ", 12, o);
    for (size_t i = 0; i < t->nrows; i++) {
        const sim_row *row = &t->rows[i];
        printf("%-24s", row->algorithm);
        for (size_t k = 0; k < t->nbytes; k++) {
            const double us = row->at[k].us;
            const bool fastest = t->nrows > 1 && fastest_of(t, k) == row;
            printf(" %11s%c", us > 0 ? plan_time_text(us, text) : "-", fastest ? '<' : ' ');
        }
        puts("");
    }
    print_limits(t);
    const hk_tool_locality *in = &o->locality;
    if (in->ranks_per_numa || in->ranks_per_l3 || in->sites) print_traffic(t, in->sites != NULL);
    print_reasons(t);
}

/* The fastest algorithm of each size. */
static void print_winners(const sim_table *t)
{
    char text[32];
    printf("%7u", t->ranks);
    for (size_t k = 0; k < t->nbytes; k++) {
        const sim_row *best = fastest_of(t, k);
        printf(" %23s", best ? best->algorithm : "-");
    }
    printf("\n%7s", "");
    for (size_t k = 0; k < t->nbytes; k++) {
        const sim_row *best = fastest_of(t, k);
        printf(" %23s", best ? plan_time_text(best->at[k].us, text) : "");
    }
    puts("");
    fflush(stdout);
}

static void print_cluster(const sim_options *o)
{
    const hk_tool_cluster *c = &o->cluster;
    printf("%s, simulated: ", o->op.name);
    if (o->nranks == 1) printf("%u ranks, ", o->ranks[0]);
    printf("%u on each host, ", c->ranks_per_host);
    if (o->locality.ranks_per_numa) printf("%u on each NUMA node, ", o->locality.ranks_per_numa);
    if (o->locality.ranks_per_l3) printf("%u in each L3 group, ", o->locality.ranks_per_l3);
    if (c->hosts_per_switch)
        printf("a fat tree with %u hosts and %u uplinks on each switch\n", c->hosts_per_switch,
               c->uplinks);
    else
        puts(o->locality.sites ? "one switch in each site" : "one switch");
    printf(
        "links of %g GB/s with %g us; a CPU takes %g us for a message to another host, and copies "
        "it at %.2g GB/s\n",
        c->rates.link_gb_per_s, c->rates.far.latency_us, c->rates.far.message_us,
        c->rates.far.gb_per_s);
    if (o->locality.sites) plan_print_uplinks(&c->rates);
    if (c->slow_hosts) printf("%u hosts with links of %g GB/s\n", c->slow_hosts, c->slow_gb_per_s);
    if (c->late_ranks) printf("%u ranks are %g us late\n", c->late_ranks, c->late_us);
    puts("");
}

/* ---- */

static const char doc[] =
    "Simulates one operation of very many ranks, with the plans that its algorithms write."
    "\vWithout ALGO it compares all algorithms, and < marks the fastest. With several numbers of "
    "ranks it prints only the fastest. docs/reference/simulator.md says what it leaves out.\n\n"
    "Examples:\n"
    "  hocket sim all_reduce --ranks 4096\n"
    "  hocket sim all_reduce --ranks 8,64,512,4096 --bytes 4K,1M,256M\n"
    "  hocket sim all_reduce circulant --ranks 65536 --network fat-tree:32:8\n"
    "  hocket sim all_reduce --ranks 4096 --slow 1:1 --late 1:500\n"
    "  hocket sim all_reduce --ranks 64 --sites 16 --uplink-rate 400gbit --site-round-trip 1ms\n"
    "  hocket sim all_reduce --ranks 4096 --bytes 4K,64K,1M,16M,256M --svg > times.svg";

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_word,
                          .check = check,
                          .args_doc = "OP [ALGO]",
                          .doc = doc};
    hk_tool_rates_usual(&given.cluster.rates);
    given.cluster.rates.link_gb_per_s = 12.5;
    int code = TOOL_OK;
    tool_parse_syntax(&syntax, argc, argv, 0);
    sim_table *t = tool_alloc(sizeof *t);
    if (!given.svg) print_cluster(&given);
    if (given.nranks > 1) print_sizes("  ranks", 23, &given);
    for (size_t i = 0; i < given.nranks; i++) {
        fill(&given, given.ranks[i], t);
        if (!possible(t)) {
            fprintf(stderr, "hocket sim: %s\n", t->rows[0].error);
            code = TOOL_USAGE;
        } else if (given.svg)
            sim_draw(t);
        else if (given.nranks > 1)
            print_winners(t);
        else
            print_table(&given, t);
    }
    free(t);
    return code;
}

const tool_command tool_command_sim = {
    "sim", "simulates an operation of very many ranks, up to a million", run};
