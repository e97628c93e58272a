/* SPDX-License-Identifier: Apache-2.0
 * hocket sim: simulates one operation of very many ranks.
 *
 * Simplifications: on one switch without slow links or stragglers, one host stands for all, so the
 * times are lower bounds. Senders never wait for a slot, and a chunk's steps run in list order.
 * Chunks overlap freely, which flatters plans without stages on high-latency links. Messages have
 * the default size limit whatever HOCKET_SLOT_BYTES says; it grows with the ranks, so a much larger
 * job can be faster. Switches drop nothing. */
#include "sim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

typedef struct sim_options {
    const hki_algo *algo; /* NULL: all */
    uint32_t ranks[PLAN_LIST];
    size_t bytes[PLAN_LIST], nranks, nbytes;
    hki_cluster cluster;
    bool svg;
} sim_options;

static sim_options given = {
    .ranks = {1024}, .nranks = 1, .bytes = {1 << 10, 64 << 10, 1 << 20, 64 << 20}, .nbytes = 4};

/* ---- Command line */

/* "N:X" */
static uint32_t some(struct argp_state *state, const char *option, char *text,
                     double (*parse)(struct argp_state *, const char *, const char *), double *x)
{
    if (!strchr(text, ':'))
        argp_error(state, "%s %s: give two numbers, such as 4:100", option, text);
    const char *count = strsep(&text, ":");
    *x = parse(state, option, text);
    return (uint32_t)tool_number(state, option, count, 1, 1 << 20);
}

static void take_network(struct argp_state *state, char *text)
{
    hki_cluster *c = &given.cluster;
    char copy[128], *rest = copy;
    uint64_t hosts = 0, uplinks = 0;
    c->hosts_per_switch = c->uplinks = 0;
    if (hki_name_is(text, "star")) return;
    snprintf(copy, sizeof copy, "%s", text);
    const char *shape = strsep(&rest, ":"), *size = strsep(&rest, ":");
    if (!hki_name_is(shape, "fat-tree") || !size || !hki_parse_integer(size, 2, 1 << 16, &hosts) ||
        !hki_parse_integer(rest && *rest ? rest : size, 1, hosts, &uplinks))
        argp_error(state, "--network %s: give star, fat-tree:32 or fat-tree:32:8", text);
    c->hosts_per_switch = (uint32_t)hosts;
    c->uplinks = (uint32_t)uplinks;
}

static void take_word(struct argp_state *state, char *text)
{
    if (state->arg_num > 1)
        argp_error(state, "only an operation and an algorithm: remove '%s'", text);
    if (state->arg_num)
        given.algo = tool_take_algo(state, "algorithm", text, plan_given.call.op);
    else
        plan_given.call.op = tool_take_op(state, text, false);
}

static void check(struct argp_state *state)
{
    const sim_options *o = &given;
    const uint32_t q = plan_given.per_host;
    if (!state->arg_num)
        argp_error(state, "no operation: try `hocket sim all_reduce --ranks 4096`");
    if (!plan_given.sites) plan_layout(state); /* refuses the other site options */
    if (o->svg && o->nranks > 1) argp_error(state, "--svg is for one number of ranks");
    for (size_t i = 0; i < o->nranks; i++)
        if (o->ranks[i] % q)
            argp_error(state, "%u ranks cannot be divided into hosts of %u", o->ranks[i], q);
    if (plan_given.per_numa > q || plan_given.per_l3 > q)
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

static void take_slow(struct argp_state *state, char *text)
{
    hki_cluster *c = &given.cluster;
    double gb_per_s = 0;
    c->slow_hosts = some(state, "--slow", text, tool_gb_per_s, &gb_per_s);
    c->slow_ps = tool_byte_ps(gb_per_s);
}

static void take_late(struct argp_state *state, char *text)
{
    hki_cluster *c = &given.cluster;
    c->late_ranks = some(state, "--late", text, tool_microseconds, &c->late_us);
}

static const tool_option options[] = {
    {"ranks", "N,...", 1, "numbers of ranks, up to 1048576 (1024)", .parse = take_ranks},
    {"ranks-per-host", "N", 1, "consecutive ranks on each host (1)", .number = &plan_given.per_host,
     .low = 1, .high = 1024},
    {"ranks-per-numa", "N", 1, PLAN_NUMA_HELP, .number = &plan_given.per_numa, .low = 1,
     .high = 1024},
    {"ranks-per-l3", "N", 1, PLAN_L3_HELP, .number = &plan_given.per_l3, .low = 1, .high = 1024},
    {"bytes", "B,...", 1, "sizes of the full vector (1K,64K,1M,64M)", .parse = take_bytes},
    {"network", "SHAPE", 2,
     "star: one switch for all hosts (the default). fat-tree:32 has 32 hosts on each switch, and "
     "as many links up; fat-tree:32:8 has 8 links up",
     .parse = take_network},
    {"latency", "US", 2, "microseconds of a message between hosts (20)",
     .ns = &plan_given.rates.far.latency_ns},
    {"link-rate", "RATE", 2, "rate of each host's link (100gbit)", .parse = plan_take_link_rate},
    {"bandwidth", "GB/S", 2, "older form of --link-rate", .byte_ps = &plan_given.rates.link_ps},
    {"message", "US", 2, "CPU time to send a message to another host, and to read one (10)",
     .ns = &plan_given.rates.far.message_ns},
    {"copy", "GB/S", 2, "how fast a CPU copies to the network (3.3)",
     .byte_ps = &plan_given.rates.far.copy_ps},
    PLAN_SITE_OPTIONS(2),
    {"slow", "N:GB/S", 3, "the links of N hosts have another bandwidth", .parse = take_slow},
    {"late", "N:US", 3, "N ranks make the call so much later than the others", .parse = take_late},
    {"svg", NULL, 4, "print a picture of the times instead", .flag = &given.svg},
    {0},
};

/* ---- Simulations */

static const char *wrong_sites(const char *text, hki_layout *l)
{
    if (text && !hki_layout_read_sites(text, strlen(text), l))
        return "sites are written 4+4, 0 1 0 1 or 4, and cover all hosts, of which 4096 are "
               "possible";
    return text && !l->sites ? "there must be two sites or more, and fewer than hosts" : NULL;
}

static void fill(const sim_options *o, uint32_t ranks, sim_table *t)
{
    const plan_shared *in = &plan_given;
    hki_call call = in->call;
    hki_layout *layout = hki_simulate_layout(ranks, in->per_host, in->per_numa, in->per_l3);
    const char *wrong = layout ? wrong_sites(in->sites, layout) : "out of memory";
    if (!wrong) hki_estimate_latency(layout, &in->rates);
    call.ranks = ranks;
    call.layout = layout;
    const size_t blocks = hki_ops[call.op].in.is == HKI_VECTOR ? 1 : ranks;
    *t = (sim_table){.op = hki_op_name(call.op),
                     .ranks = ranks,
                     .bytes = o->bytes,
                     .nbytes = o->nbytes};
    HKI_EACH_ALGO (a, call.op) {
        if (t->nrows == HKI_COUNT(t->rows) || (o->algo && a != o->algo)) continue;
        /* Their ranks are not alike, so they take long to simulate, and no job would use them. */
        if (!o->algo && !in->sites && a->traits & HKI_BY_SITE) continue;
        sim_row *row = &t->rows[t->nrows++];
        *row = (sim_row){.algorithm = a->name, .why = wrong};
        for (size_t k = 0; !wrong && k < o->nbytes; k++) {
            const char *why;
            call.count = o->bytes[k] / blocks / sizeof(float);
            if (hki_simulate(a, call, &o->cluster, &row->at[k], &why) && !row->why) row->why = why;
        }
    }
    hki_free(layout);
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

static const char *link_text(const hki_fabric_place *l, char text[64])
{
    if (!l->level)
        snprintf(text, 64, "%s host %u", l->down ? "to" : "from", l->group);
    else if (l->level == HKI_SITE_LEVEL)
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
        const hki_simulation *s = &best->at[k];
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
        plan_print_traffic(name, &best->at[k].traffic, has_sites);
    }
}

/* Each once. */
static void print_reasons(const sim_table *t)
{
    for (size_t i = 0; i < t->nrows; i++) {
        bool again = !t->rows[i].why;
        for (size_t j = 0; !again && j < i; j++)
            again = t->rows[j].why && !strcmp(t->rows[i].why, t->rows[j].why);
        if (!again) printf("\n- : %s\n", t->rows[i].why);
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
    const plan_shared *in = &plan_given;
    if (in->per_numa || in->per_l3 || in->sites) print_traffic(t, in->sites != NULL);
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
    const hki_cluster *c = &o->cluster;
    printf("%s, simulated: ", hki_op_name(plan_given.call.op));
    if (o->nranks == 1) printf("%u ranks, ", o->ranks[0]);
    printf("%u on each host, ", plan_given.per_host);
    if (plan_given.per_numa) printf("%u on each NUMA node, ", plan_given.per_numa);
    if (plan_given.per_l3) printf("%u in each L3 group, ", plan_given.per_l3);
    if (c->hosts_per_switch)
        printf("a fat tree with %u hosts and %u uplinks on each switch\n", c->hosts_per_switch,
               c->uplinks);
    else
        puts(plan_given.sites ? "one switch in each site" : "one switch");
    printf("links of %.4g GB/s with %g us; a CPU takes %g us for a message to another host, and "
           "copies "
           "it at %.2g GB/s\n",
           plan_gb_per_s(c->rates.link_ps), c->rates.far.latency_ns / 1e3,
           c->rates.far.message_ns / 1e3, plan_gb_per_s(c->rates.far.copy_ps));
    if (plan_given.sites) plan_print_uplinks();
    if (c->slow_hosts)
        printf("%u hosts with links of %.4g GB/s\n", c->slow_hosts, plan_gb_per_s(c->slow_ps));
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
    plan_given.per_host = 1;
    plan_given.rates.link_ps = tool_byte_ps(12.5);
    int code = TOOL_OK;
    plan_parse(&syntax, argc, argv, 0);
    given.cluster.rates = plan_given.rates;
    sim_table *t = tool_alloc(sizeof *t);
    if (!given.svg) print_cluster(&given);
    if (given.nranks > 1) print_sizes("  ranks", 23, &given);
    for (size_t i = 0; i < given.nranks; i++) {
        fill(&given, given.ranks[i], t);
        if (!possible(t)) {
            fprintf(stderr, "hocket sim: %s by %s: %s\n", t->op, t->rows[0].algorithm,
                    t->rows[0].why ? t->rows[0].why : "it takes no time");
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
