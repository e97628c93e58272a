/* SPDX-License-Identifier: Apache-2.0
 * hocket plan: prints plans, proves them, counts their cost and shows what each rank holds. */
#include "plan_cost.h"

#include "common/output.h"
#include "plans/holds.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static plan_options given = {.rank = HKI_EVERY_RANK, .depth = 2};
static const char *words[2]; /* OP and ALGO, or FILE */

/* ---- Command line */

static void check(struct argp_state *state)
{
    plan_options *o = &given;
    const unsigned n = state->arg_num;
    hki_call *call = &plan_given.call;
    const bool looks = o->check || o->cost || o->showing;
    if (!o->nranks) o->ranks[o->nranks++] = 4;
    if (!n) argp_error(state, "no operation: try `hocket plan all_reduce ring --ranks 4`");
    if (n == 1 && looks && !o->compare && !tool_op(words[0], &call->op)) {
        if (plan_given.sites) argp_error(state, "a file states its own sites: leave out --sites");
        o->file = words[0];
        return;
    }
    call->op = tool_take_op(state, words[0], true);
    if (n > 1 || !o->compare)
        o->algo = tool_take_algo(state, "algorithm", n > 1 ? words[1] : "is missing", call->op);
    if (plan_given.round_robin && !plan_given.per_host)
        argp_error(state, "--dealt needs --ranks-per-host");
    /* --compare places each number of ranks again, so any error must show here. */
    for (size_t i = o->nranks; i-- > 0;) {
        call->ranks = o->ranks[i];
        plan_place(state);
        plan_layout(state);
    }
    if (o->compare && (n > 1 || looks))
        argp_error(state, "--compare is for an operation alone: hocket plan OP --compare");
    if (!o->compare && (o->nranks > 1 || o->nbytes > 1))
        argp_error(state, "lists of --ranks and --bytes are for --compare");
    if (o->rank != HKI_EVERY_RANK && looks)
        argp_error(state, "--check, --cost and --show need all ranks: leave out --rank");
    if (o->rank != HKI_EVERY_RANK && o->rank >= o->ranks[0])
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
    plan_take_hosts(state, text);
    given.ranks[0] = plan_given.call.ranks;
    given.nranks = 1;
}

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
    {"dtype", "TYPE", 1, "<types> (f32)", .dtype = &plan_given.call.dtype},
    {"redop", "OP", 1, "<reductions> (sum)", .redop = &plan_given.call.redop},
    {"root", "R", 1, "root of rooted operations (0)", .number = &plan_given.call.root,
     .high = 4095},
    PLAN_HOSTS_OPTION(take_hosts),
    {"ranks-per-host", "N", 1, PLAN_PER_HOST_HELP, .number = &plan_given.per_host, .low = 1,
     .high = 4096},
    {"per-host", .flags = OPTION_ALIAS},
    {"dealt", NULL, 1, "with --ranks-per-host: round-robin placement",
     .flag = &plan_given.round_robin},
    PLAN_SITE_OPTIONS(1),
    {"rates", "RATES", 1,
     "how fast the link of each host is, in any unit, such as 1,1,1,0.1 (all alike)",
     .text = &plan_given.links},
    {"wire", "FORMAT", 1,
     "compress inter-host traffic (`hocket info wire`); without --hosts each rank is one",
     .wire = &plan_given.call.codec},
    {"in-place", NULL, 1, "send and receive buffers are the same",
     .flag = &plan_given.call.in_place},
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
    PLAN_RATE_OPTIONS,
    {0},
};

/* ---- Plans */

static hki_plans *plans_of(const plan_options *o)
{
    char error[HK_TOOL_TEXT];
    if (o->file) return plan_read(o->file);
    hki_call call = plan_given.call;
    const size_t bytes = o->nbytes ? o->bytes[0] : 250 * hk_dtype_size(call.dtype) * call.ranks;
    call.count = o->counted ? o->count : plan_count(&call, bytes);
    hki_plans *plans = hki_plans_build(o->algo, call, o->rank, error);
    if (!plans) tool_fail(TOOL_USAGE, "%s", error);
    return plans;
}

static void print(const plan_options *o, const hki_plans *plans)
{
    const size_t width = o->chunk / hk_dtype_size(plan_given.call.dtype),
                 chunk = o->chunk && !width ? 1 : width;
    if (o->rank != HKI_EVERY_RANK) return plan_write(plans->at[o->rank], chunk, o->depth);
    for (uint32_t r = 0; r < plans->ranks; r++) {
        if (r) puts("");
        plan_write(plans->at[r], chunk, o->depth);
    }
    printf(HKI_TEXT_FORMAT_LINE "%d\n", HKI_TEXT_FORMAT);
}

/* What the checker proves, in this order. */
static const struct {
    hki_property property;
    const char *meaning;
} properties[] = {
    {HKI_CHECK_FORM,
     "every step names blocks, ranks and tokens that exist; operands have the same shape"},
    {HKI_CHECK_MESSAGES,
     "each message is read exactly once, and both ends expect the same block lengths"},
    {HKI_CHECK_HAZARDS, "steps that conflict have an order, and no step conflicts with itself"},
    {HKI_CHECK_DEADLOCK, "no deadlock, with 2 or more slots for each rank"},
    {HKI_CHECK_BUFFERS, "steps use only buffers that the rank has, write no input, and read "
                        "nothing before it is written"},
    {HKI_CHECK_RESULT,
     "each output block contains the right input blocks, that of each rank exactly once"},
    {HKI_CHECK_ASSOCIATION,
     "all ranks combine the values in the same order, so they get the same bits"},
    {HKI_CHECK_SCALE, "each result is scaled exactly once"},
    {HKI_CHECK_ENCODING,
     "between hosts each value is encoded once on its way into a result, and each "
     "result once"},
    {HKI_CHECK_BARRIER, "no rank returns before all ranks have called it"},
};

static void print_proven(const hki_plans *plans, const hki_check_report *report)
{
    const hki_call *call = &plans->plans->call;
    printf("proven: %s by %s, %u ranks, up to %u steps a rank\n", hki_op_name(call->op),
           plans->plans->algorithm, call->ranks, hki_plans_steps(plans));
    for (size_t i = 0; i < HKI_COUNT(properties); i++)
        if (hki_property_applies(properties[i].property, call))
            printf("  %-12s %s\n", hki_property_name(properties[i].property),
                   properties[i].meaning);
    if (report->inline_slots)
        printf("in list order it needs %u payload slots a rank\n", report->inline_slots);
    else
        puts("in list order it gets stuck with any number of slots: for the event-driven executor "
             "only");
    if (report->rank_order && hki_op_reduces(call->op))
        printf("each result is %s in order\n",
               report->roundings <= 1 ? "one reduction over all ranks" : "a tree over the ranks");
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

static void print_cell(const char *text, size_t width, bool is_last)
{
    printf("%-*s%s", is_last ? 0 : (int)width, text, is_last ? "\n" : "  ");
}

static void show(const plan_options *o, const hki_plans *plans)
{
    const hki_call *call = &plans->plans->call;
    const uint32_t steps = hki_plans_steps(plans), blocks = plans->plans->blocks[HKI_OUT].n;
    char text[256];
    size_t width = 8;
    if (!blocks) tool_fail(TOOL_USAGE, "--show: %s has no output to show", hki_op_name(call->op));
    if (call->ranks > 64) tool_fail(TOOL_USAGE, "--show is for up to 64 ranks");
    const size_t cells = (size_t)call->ranks * blocks;
    uint64_t *sets = tool_alloc(cells * sizeof *sets);
    const hk_status status = hki_plan_holds(plans->at, plans->ranks, o->show, sets);
    if (status)
        tool_fail(TOOL_WRONG_DATA, "--show: %s",
                  status == HK_INVALID
                      ? "in list order these plans get stuck, or their messages do not fit"
                      : hk_status_string(status));
    for (size_t i = 0; i < cells; i++)
        width = strlen(set_text(sets[i], text)) > width ? strlen(text) : width;
    printf("%s by %s, after step %u of %u: whose input is in each output block of each rank\n%10s",
           hki_op_name(call->op), plans->plans->algorithm, o->show < steps ? o->show : steps, steps,
           "");
    for (uint32_t b = 0; b < blocks; b++) {
        snprintf(text, sizeof text, blocks > 1 ? "out[%u]" : "out", b);
        print_cell(text, width, b + 1 == blocks);
    }
    for (size_t i = 0; i < cells; i++) {
        if (i % blocks == 0) printf("rank %-5zu", i / blocks);
        print_cell(set_text(sets[i], text), width, (i + 1) % blocks == 0);
    }
    free(sets);
}

/* ---- */

static void prove(const plan_options *o, hki_plans *plans)
{
    hki_check_report report;
    const hk_status status = hki_plans_check(plans, &report);
    if (status)
        tool_fail(status == HK_INVALID ? TOOL_WRONG_DATA : TOOL_COMMUNICATOR, "wrong: %s",
                  report.text);
    if (o->check) print_proven(plans, &report);
    if (o->check && o->cost) puts("");
    if (o->cost) plan_print_cost(plans, &report);
    if (o->showing) puts("");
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
                          .argument = take_word,
                          .check = check,
                          .args_doc = "OP ALGO\nOP --compare\nFILE --check",
                          .doc = doc};
    plan_parse(&syntax, argc, argv, 0);
    if (given.compare) {
        plan_compare(&given);
        return TOOL_OK;
    }
    hki_plans *plans = plans_of(&given);
    if (given.check || given.cost) prove(&given, plans);
    if (given.showing) show(&given, plans);
    if (!given.check && !given.cost && !given.showing) print(&given, plans);
    hki_plans_free(plans);
    return TOOL_OK;
}

const tool_command tool_command_plan = {
    "plan", "prints, proves and compares what an algorithm does on each rank", run};
