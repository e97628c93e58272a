/* SPDX-License-Identifier: Apache-2.0
 * Options, input and output of the commands that work on plans. */
#include "plans.h"

#include "input.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

plan_shared plan_given = {.call = {.dtype = HK_F32, .redop = HK_SUM}, .rates = HKI_RATES_USUAL};

void plan_take_issue(struct argp_state *state, char *text)
{
    hki_rates *v = &plan_given.rates;
    v->near.message_ns = v->far.message_ns = tool_ns(tool_microseconds(state, "--issue", text) / 2);
}

void plan_take_beta(struct argp_state *state, char *text)
{
    hki_rates *v = &plan_given.rates;
    v->near.copy_ps = v->far.copy_ps = tool_byte_ps(tool_gb_per_s(state, "--beta", text));
}

void plan_take_link_rate(struct argp_state *state, char *text)
{
    plan_given.rates.link_ps = tool_byte_ps((double)tool_rate(state, "--link-rate", text) / 1e9);
}

void plan_parse(tool_syntax *syntax, int argc, char **argv, unsigned flags)
{
    hki_rates *v = &plan_given.rates;
    tool_parse_syntax(syntax, argc, argv, flags);
    const double uplink_gb_per_s = (double)plan_given.uplink_bytes_per_s / 1e9;
    v->uplink.byte_ps = uplink_gb_per_s > 0 ? tool_byte_ps(uplink_gb_per_s) : v->link_ps;
    v->uplink.latency_ns = tool_ns(plan_given.site_round_trip_us / 2 - v->far.latency_ns / 1e3);
    v->code_ps = 0; /* the commands predict no time for codecs */
}

void plan_print_uplinks(void)
{
    const hki_rates *v = &plan_given.rates;
    char time[32];
    printf("uplinks of %.3g GB/s, round trip between sites %s\n", plan_gb_per_s(v->uplink.byte_ps),
           plan_time_text(2 * ((double)v->far.latency_ns + v->uplink.latency_ns) / 1e3, time));
}

static hki_layout *read_hosts(struct argp_state *state, const char *text)
{
    static hki_layout *layout;
    const char *why;
    hki_free(layout);
    if (hki_layout_read(text, strlen(text), &layout, &why))
        argp_error(state, "--hosts %s: %s", text, why);
    return layout;
}

void plan_take_hosts(struct argp_state *state, char *text)
{
    plan_given.hosts = text;
    plan_given.call.ranks = read_hosts(state, text)->ranks;
}

void plan_place(struct argp_state *state)
{
    static char text[5 * HKI_LAYOUT_RANKS + 1]; /* a space and 4 digits per rank */
    const uint32_t ranks = plan_given.call.ranks, per_host = plan_given.per_host;
    if (!per_host) return;
    if (plan_given.hosts && plan_given.hosts != text)
        argp_error(state, "--hosts or --ranks-per-host, not both");
    if (ranks % per_host)
        argp_error(state, "--ranks %u is not a multiple of --ranks-per-host %u", ranks, per_host);
    hki_writer w = {text, sizeof text, 0};
    if (per_host == ranks)
        hki_append(&w, "%u", ranks); /* one number counts the only host's ranks */
    for (uint32_t rank = 0; per_host < ranks && rank < ranks; rank++)
        hki_append(&w, "%s%u", rank ? " " : "",
                   plan_given.round_robin ? rank % (ranks / per_host) : rank / per_host);
    plan_given.hosts = text;
}

static void add_sites(struct argp_state *state, hki_layout *l, const char *text)
{
    if (l && strcasestr(plan_given.hosts, "sites"))
        argp_error(state, "--hosts has sites: leave out --sites");
    if (l && !hki_layout_read_sites(text, strlen(text), l))
        argp_error(state,
                   "--sites %s: give all hosts of --hosts or --ranks-per-host a site, as in 2+2 "
                   "or \"0 1 0 1\" for four",
                   text);
    if (!l || !l->sites)
        argp_error(state,
                   "--sites %s: there must be two sites or more, and fewer than hosts, as in "
                   "--hosts 1+1+1+1 --sites 2+2",
                   text);
}

hki_layout *plan_layout(struct argp_state *state)
{
    plan_shared *o = &plan_given;
    hki_layout *l = o->hosts ? read_hosts(state, o->hosts) : NULL;
    const char *why = "rates belong to hosts";
    if (o->sites) add_sites(state, l, o->sites);
    if (!(l && l->sites) && (o->uplink_bytes_per_s || o->site_round_trip_us > 0))
        argp_error(state, "--uplink-rate and --site-round-trip need --sites");
    if (o->links && (!l || hki_layout_read_rates(o->links, strlen(o->links), l, &why)))
        argp_error(state, "%s", why);
    o->call.layout = l;
    return l;
}

hki_plans *plan_read(const char *path)
{
    /* `hocket plan` prints up to half of this, for 4096 ranks. */
    static const input_format format = {"a plan file", UINT64_C(8) << 30, hki_plans_may_start};
    char error[HK_TOOL_TEXT];
    size_t len;
    FILE *f = strcmp(path, "-") ? fopen(path, "r") : stdin;
    if (!f) tool_fail(TOOL_USAGE, "%s: neither an operation nor a file: %s", path, strerror(errno));
    char *text = input_read(f, path, &format, &len);
    if (f != stdin) fclose(f);
    hki_plans *plans = hki_plans_read(text, len, error);
    free(text);
    if (!plans) tool_fail(TOOL_USAGE, "%s: %s", path, error);
    return plans;
}

hki_plans *plan_build_checked(const hki_algo *algo, hki_call call, hki_check_report *report)
{
    char error[HK_TOOL_TEXT];
    const uint32_t slots = hki_estimate_slots(algo, call, plan_given.rates.cpus);
    if (slots > HK_TOOL_USUAL_SLOTS) call.slots = slots;
    hki_plans *plans = hki_plans_build(algo, call, HKI_EVERY_RANK, error);
    if (plans && !hki_plans_check(plans, report)) return plans;
    hki_plans_free(plans);
    return NULL;
}

void plan_write(const hki_plan *plan, size_t chunk, unsigned depth)
{
    const size_t room = 1 + hki_plan_print(plan, chunk, depth, NULL, 0);
    char *text = tool_alloc(room);
    hki_plan_print(plan, chunk, depth, text, room);
    fputs(text, stdout);
    free(text);
}

size_t plan_count(const hki_call *c, size_t bytes)
{
    const size_t blocks = hki_ops[c->op].in.is == HKI_VECTOR ? 1 : c->ranks;
    return hki_op_moves(c->op) ? hki_max(bytes / blocks / hk_dtype_size(c->dtype), 1) : 0;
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

void plan_print_traffic(const char *name, const hki_traffic *t, bool has_sites)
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
