/* SPDX-License-Identifier: Apache-2.0
 * hocket plan: prints plans, proves them, counts their cost and shows what each rank holds. */
#include "plan_cost.h"

#include "common/output.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static plan_options given = {
    .call = {.dtype = HK_F32, .redop = HK_SUM}, .rank = HK_TOOL_ALL_RANKS, .depth = 2};
static const char *words[2]; /* OP and ALGO, or FILE */

/* ---- Command line */

/* Ends the process with the list of names if text is none of them. */
static void take_name(struct argp_state *state, plan_options *o, const char *text)
{
    const char *names[64];
    if (!o->op.name) {
        tool_take_op(state, text, &o->op);
        o->call.op = o->op.name;
    } else {
        const size_t n = tool_algos(o->op.name, names);
        o->call.algorithm = names[tool_word(state, "algorithm", text, names, n)];
    }
}

static void check(struct argp_state *state)
{
    plan_options *o = &given;
    const unsigned n = state->arg_num;
    const char *names[64];
    const bool looks = o->check || o->cost || o->showing;
    hk_tool_op op;
    if (!o->nranks) o->ranks[o->nranks++] = 4;
    o->call.ranks = o->ranks[0];
    if (!n) argp_error(state, "no operation: try `hocket plan all_reduce ring --ranks 4`");
    if (n == 1 && looks && !o->compare && !tool_op(words[0], &op)) {
        if (plan_sites.text) argp_error(state, "a file states its own sites: leave out --sites");
        o->file = words[0];
        return;
    }
    for (unsigned i = 0; i < n; i++)
        take_name(state, o, words[i]);
    if (o->round_robin && !o->per_host) argp_error(state, "--dealt needs --ranks-per-host");
    plan_place(state, &o->call, (plan_placement){o->per_host, o->round_robin, o->compare});
    plan_place_sites(state, &o->call);
    if (o->compare && (n > 1 || looks))
        argp_error(state, "--compare is for an operation alone: hocket plan OP --compare");
    if (!o->compare && n == 1)
        tool_word(state, "algorithm", "is missing", names, tool_algos(o->op.name, names));
    if (!o->compare && (o->nranks > 1 || o->nbytes > 1))
        argp_error(state, "lists of --ranks and --bytes are for --compare");
    if (o->rank != HK_TOOL_ALL_RANKS && looks)
        argp_error(state, "--check, --cost and --show need all ranks: leave out --rank");
    if (o->rank != HK_TOOL_ALL_RANKS && o->rank >= o->ranks[0])
        argp_error(state, "no rank %u of %u", o->rank, o->ranks[0]);
    if (o->counted && o->nbytes) argp_error(state, "--count or --bytes, not both");
    if (o->compare && !o->counted && !o->nbytes) {
        o->bytes[o->nbytes++] = 64 << 10;
        o->bytes[o->nbytes++] = 64 << 20;
    }
}

static void take_word(struct argp_state *state, char *text)
{
    if (state->arg_num == 2)
        argp_error(state, "only an operation and an algorithm are possible: remove '%s'",
                   output_escaped(text));
    words[state->arg_num] = text;
}

static void take_ranks(struct argp_state *state, char *text)
{
    given.nranks = plan_rank_list(state, text, 1, 4096, given.ranks);
}

static void take_bytes(struct argp_state *state, char *text)
{
    given.nbytes = plan_size_list(state, text, given.bytes);
}

static void take_hosts(struct argp_state *state, char *text)
{
    given.call.hosts = text;
    given.ranks[0] = plan_hosts(state, text);
    given.nranks = 1;
}

static void take_in_place(struct argp_state *state, char *text) { given.call.in_place = 1; }

static const tool_option options[] = {
    {"ranks", "N", 1, "number of ranks (4); with --compare a list such as 8,64,512",
     .parse = take_ranks},
    {"rank", "R", 1, "print the plan of this rank only", .number = &given.rank, .high = 4095},
    {"count", "N", 1,
     "elements, as in the call (250 for each block); for vector variants the elements of every "
     "block",
     .size = &given.count, .flag = &given.counted},
    {"bytes", "B", 1,
     "bytes of the full vector instead of --count, such as 64K; with --compare a list",
     .parse = take_bytes},
    {"dtype", "TYPE", 1, "<types> (f32)", .dtype = &given.call.dtype},
    {"redop", "OP", 1, "<reductions> (sum)", .redop = &given.call.redop},
    {"root", "R", 1, "root of rooted operations (0)", .number = &given.call.root, .high = 4095},
    {"hosts", "HOSTS", 1, PLAN_HOSTS_HELP, .parse = take_hosts},
    {"ranks-per-host", "N", 1, PLAN_PER_HOST_HELP, .number = &given.per_host, .low = 1,
     .high = 4096},
    {"per-host", .flags = OPTION_ALIAS},
    {"dealt", NULL, 1, "with --ranks-per-host: round-robin placement", .flag = &given.round_robin},
    PLAN_SITE_OPTIONS(1),
    {"rates", "RATES", 1,
     "how fast the link of each host is, in any unit, such as 1,1,1,0.1 (all alike)",
     .text = &given.call.rates},
    {"wire", "FORMAT", 1,
     "compress inter-host traffic (`hocket info wire`); without --hosts each rank is one",
     .wire = &given.call.wire},
    {"in-place", NULL, 1, "send and receive buffers are the same", .parse = take_in_place},
    {"check", NULL, 2,
     "prove that the plans of all ranks are right, or print what is wrong (exit code 1)",
     .flag = &given.check},
    {"cost", NULL, 2, "count rounds, messages and bytes, by formula and in the plan",
     .flag = &given.cost},
    {"show", "K", 2, "print what each rank holds after its first K steps (up to 64 ranks)",
     .number = &given.show, .high = 1 << 30, .flag = &given.showing},
    {"compare", NULL, 2, "compare all algorithms of the operation", .flag = &given.compare},
    {"chunk", "BYTES", 3,
     "print into how many chunks of this width (bytes of a block) the data is divided",
     .size = &given.chunk},
    {"window", .group = 3, .flags = OPTION_ALIAS},
    {"depth", "D", 3, "chunks in progress at once, for --chunk (2)", .number = &given.depth,
     .low = 1, .high = 64},
    {0},
};

/* ---- Plans */

static hk_tool_plans *plans_of(plan_options *o)
{
    char error[HK_TOOL_TEXT];
    if (o->file) return plan_read(o->file);
    const bool look = o->check || o->cost || o->showing;
    hk_tool_plans *plans = hk_tool_plans_build(&o->call, look ? HK_TOOL_ALL_RANKS : o->rank, error);
    if (!plans) tool_fail(TOOL_USAGE, "%s", error);
    return plans;
}

static void print(const plan_options *o, const hk_tool_plans *plans, uint32_t ranks)
{
    const size_t width = o->chunk / hk_dtype_size(o->call.dtype),
                 chunk = o->chunk && !width ? 1 : width;
    for (uint32_t r = 0; r < ranks; r++) {
        if (o->rank != HK_TOOL_ALL_RANKS && r != o->rank) continue;
        if (r && o->rank == HK_TOOL_ALL_RANKS) puts("");
        plan_write(plans, r, chunk, o->depth, stdout);
    }
    if (o->rank == HK_TOOL_ALL_RANKS) printf(HK_TOOL_PLAN_FORMAT_LINE "%d\n", HK_TOOL_PLAN_FORMAT);
}

static void print_proven(const hk_tool_call *call, const hk_tool_report *report, uint32_t steps)
{
    hk_tool_property property;
    printf("proven: %s by %s, %u ranks, up to %u steps a rank\n", call->op, call->algorithm,
           call->ranks, steps);
    for (size_t i = 0; hk_tool_property_at(i, &property); i++)
        if (report->proven >> i & 1) printf("  %-12s %s\n", property.name, property.meaning);
    if (report->slots)
        printf("in list order it needs %u payload slots a rank\n", report->slots);
    else
        puts("in list order it gets stuck with any number of slots: for the event-driven executor "
             "only");
    if (report->by_reference)
        puts("a message may be passed by reference: sends that last until they are read make no "
             "circle");
    if (report->rank_order && report->proven) {
        hk_tool_op op;
        if (tool_op(call->op, &op) && op.reduces)
            printf("each result is %s in order\n",
                   report->reduced_once ? "one reduction over all ranks" : "a tree over the ranks");
    }
}

/* ---- Who holds what */

/* {0,2,5-7} */
static const char *set_text(uint64_t set, char text[256])
{
    char ranges[224];
    bool has[64];
    for (unsigned r = 0; r < 64; r++)
        has[r] = set >> r & 1;
    snprintf(text, 256, "{%s}", output_ranges(ranges, sizeof ranges, has, 64, 3));
    return set ? text : "-";
}

static int show(const plan_options *o, const hk_tool_plans *plans, const hk_tool_call *call,
                uint32_t steps, uint32_t blocks)
{
    char text[256];
    size_t width = 8;
    if (!blocks) {
        fprintf(stderr, "hocket plan: --show: %s has no output to show\n", call->op);
        return TOOL_USAGE;
    }
    if (call->ranks > 64) {
        fprintf(stderr, "hocket plan: --show is for up to 64 ranks\n");
        return TOOL_USAGE;
    }
    const size_t cells = (size_t)call->ranks * blocks;
    uint64_t *sets = tool_alloc(cells * sizeof *sets);
    const hk_status status = hk_tool_plans_hold(plans, o->show, sets);
    if (status) {
        const char *why = status == HK_INVALID ? "in list order these plans get stuck"
                                               : hk_status_string(status);
        fprintf(stderr, "hocket plan: --show: %s\n", why);
        free(sets);
        return TOOL_WRONG_DATA;
    }
    for (size_t i = 0; i < cells; i++)
        width = strlen(set_text(sets[i], text)) > width ? strlen(text) : width;
    printf("%s by %s, after step %u of %u: whose input is in each output block of each rank\n%10s",
           call->op, call->algorithm, o->show < steps ? o->show : steps, steps, "");
    for (uint32_t b = 0; b < blocks; b++) {
        char name[32];
        snprintf(name, sizeof name, blocks > 1 ? "out[%u]" : "out", b);
        printf(b + 1 < blocks ? "%-*s  " : "%.*s%s", (int)width, b + 1 < blocks ? name : "", name);
    }
    puts("");
    for (uint32_t r = 0; r < call->ranks; r++) {
        printf("rank %-5u", r);
        for (uint32_t b = 0; b < blocks; b++) {
            const char *set = set_text(sets[(size_t)r * blocks + b], text);
            if (b + 1 < blocks)
                printf("%-*s  ", (int)width, set);
            else
                puts(set);
        }
    }
    free(sets);
    return TOOL_OK;
}

/* ---- */

static int look(plan_options *o, hk_tool_plans *plans)
{
    hk_tool_call call;
    hk_tool_report report;
    uint32_t steps, blocks;
    int code = TOOL_OK;
    const hk_tool_uplinks uplinks = plan_uplinks();
    hk_tool_plans_set_uplinks(plans, &uplinks);
    hk_tool_plans_shape(plans, &call, &steps, &blocks);
    tool_op(call.op, &o->op);
    if (o->check || o->cost) {
        hk_tool_plans_check(plans, &report);
        if (report.status) {
            fflush(stdout);
            fprintf(stderr, "hocket plan: wrong: %s\n", report.finding);
            return report.status == HK_INVALID ? TOOL_WRONG_DATA : TOOL_COMMUNICATOR;
        }
        if (o->check) print_proven(&call, &report, steps);
        if (o->check && o->cost) puts("");
        if (o->cost) plan_print_cost(o, plans, &call, &report.cost);
    }
    if (o->showing && (o->check || o->cost)) puts("");
    if (o->showing) code = show(o, plans, &call, steps, blocks);
    return code;
}

static const char doc[] =
    "Prints what each rank does in an algorithm, proves that it is right, and counts what it costs."
    "\vWithout --check, --cost or --show it prints the plans as text (docs/internals/plan.md). "
    "These three options also accept a FILE with the plans of all ranks (or - for standard input) "
    "instead of OP and ALGO.\n\n"
    "Examples:\n"
    "  hocket plan all_reduce ring --ranks 4 --rank 1\n"
    "  hocket plan all_reduce ring --ranks 4 --check --cost\n"
    "  hocket plan all_reduce ring --ranks 4 --show 3\n"
    "  hocket plan all_reduce site_ring --hosts 1+1+1+1 --sites '0 1 0 1' --cost\n"
    "  hocket plan all_reduce ring --ranks 4 > mine.txt; hocket plan mine.txt --check\n"
    "  hocket plan all_reduce --compare --ranks 8,64,512 --bytes 64K,64M";

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .children = plan_rate_options,
                          .child_input = &given.rates,
                          .argument = take_word,
                          .check = check,
                          .args_doc = "OP ALGO\nOP --compare\nFILE --check",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, 0);
    if (given.compare) {
        plan_compare(&given);
        return TOOL_OK;
    }
    if (!given.file) {
        const size_t each = 250 * hk_dtype_size(given.call.dtype);
        given.call.count = given.counted
                               ? given.count
                               : plan_count(&given.op, given.call.dtype, given.ranks[0],
                                            given.nbytes ? given.bytes[0] : each * given.ranks[0]);
    }
    hk_tool_plans *plans = plans_of(&given);
    int code = TOOL_OK;
    if (given.check || given.cost || given.showing)
        code = look(&given, plans);
    else
        print(&given, plans, given.call.ranks);
    hk_tool_plans_free(plans);
    return code;
}

const tool_command tool_command_plan = {
    "plan", "prints, proves and compares what an algorithm does on each rank", run};
