/* SPDX-License-Identifier: Apache-2.0
 * hocket show: writes a page that plays algorithms. The page consists of the files in page/, the
 * plans as text and their predicted times. It reads the plans itself and draws what they do. */
#include "common/plans.h"

#include "common/output.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

extern const tool_file show_page, show_style, show_program;

enum { MOST_RANKS = 32, MOST_ALGORITHMS = 64, BLOCK_COUNT = 250 };
enum { MIN_BYTES = 256, MAX_BYTES = 1 << 30 }; /* the range of the size slider */

typedef struct show_options {
    const char *words[2]; /* OP and ALGO, or FILE */
    const char *other;    /* --compare-with */
    const char *language;
    char **argv;
    /* What is on the page */
    hki_call call;
    hki_plans *plans[MOST_ALGORITHMS];
    size_t n;
    char finding[HK_TOOL_TEXT]; /* the checker's first objection; "" if all plans are right */
} show_options;

/* ---- What replaces the marks of page.html */

static void put_call(const show_options *o)
{
    const hki_call *c = &o->call;
    const hki_rates *r = &plan_given.rates;
    json_writer json = {.to = stdout};
    json_write(&json, "{op:%s ranks:%u root:%u", hki_op_name(c->op), c->ranks, c->root);
    for (uint32_t rank = 0; c->layout && rank < c->ranks; rank++)
        json_write(&json, rank ? "%u" : "hosts:[%u", c->layout->host[rank]);
    if (c->layout) json_write(&json, "]");
    json_write(&json, "model:{alpha:%g issue:%g beta:%g remoteAlpha:%g remoteBeta:%g}",
               r->near.latency_ns / 1e3, r->near.message_ns / 500.0, plan_gb_per_s(r->near.copy_ps),
               r->far.latency_ns / 1e3, plan_gb_per_s(r->link_ps));
    json_write(&json, "far:{issue:%g beta:%g} finding:%s}\n", r->far.message_ns / 500.0,
               plan_gb_per_s(r->far.copy_ps), o->finding);
}

static void put_prediction(const hki_plans *plans, size_t bytes)
{
    printf("%s[%zu", bytes > MIN_BYTES ? "," : "", bytes);
    for (hki_term term = HKI_TERM_ALL; term < HKI_TERMS; term++) {
        const double us = hki_estimate_us(plans, &plan_given.rates, bytes, term);
        if (us < 0) argp_failure(NULL, TOOL_COMMUNICATOR, 0, "out of memory");
        printf(",%g", us);
    }
    putchar(']');
}

/* Returns false if any plans never finish or do nothing. */
static bool has_predictions(const show_options *o)
{
    for (size_t i = 0; i < o->n; i++)
        if (hki_estimate_us(o->plans[i], &plan_given.rates, MIN_BYTES, HKI_TERM_ALL) <= 0)
            return false;
    return true;
}

/* Writes the rows that page/times.js reads: one for each position of the size slider, and one for
 * the size of built plans. */
static void put_times(const show_options *o, const hki_plans *plans)
{
    const size_t own = sizeof(float) * BLOCK_COUNT * o->call.ranks;
    for (size_t bytes = MIN_BYTES; bytes <= MAX_BYTES; bytes *= 2) {
        put_prediction(plans, bytes);
        if (bytes < own && own < 2 * bytes) put_prediction(plans, own);
    }
}

static void put_plans(const show_options *o)
{
    const bool with_times = has_predictions(o);
    for (size_t i = 0; i < o->n; i++) {
        const char *name = o->plans[i]->plans->algorithm;
        const hki_algo *algo = hki_algo_find(o->call.op, name);
        printf("<script type=\"text/plain\" class=\"plans\" data-name=\"%s\" data-about=\"", name);
        if (algo) output_text(stdout, algo->summary, HKI_XML);
        fputs("\" data-times=\"[", stdout);
        if (with_times) put_times(o, o->plans[i]);
        puts("]\">");
        for (uint32_t rank = 0; rank < o->call.ranks; rank++)
            plan_write(o->plans[i]->at[rank], 0, 0);
        puts("</script>");
    }
}

static void put_command(const show_options *o)
{
    fputs("hocket show", stdout);
    for (int i = 1; o->argv[i]; i++) {
        const char *quote = strchr(o->argv[i], ' ') ? "&#34;" : "";
        printf(" %s", quote);
        output_text(stdout, o->argv[i], HKI_XML);
        fputs(quote, stdout);
    }
}

static void put_page(const show_options *o)
{
    tool_file page = show_page;
    tool_write_until(&page, "@language@", stdout);
    fputs(o->language, stdout);
    tool_write_until(&page, "@title@", stdout);
    printf("%s by %s", hki_op_name(o->call.op), o->plans[0]->plans->algorithm);
    if (o->n > 1) printf(" and %s", o->plans[1]->plans->algorithm);
    tool_write_until(&page, "@style@", stdout);
    fwrite(show_style.text, 1, show_style.len, stdout);
    tool_write_until(&page, "@command@", stdout);
    put_command(o);
    tool_write_until(&page, "@call@", stdout);
    put_call(o);
    tool_write_until(&page, "@plans@", stdout);
    put_plans(o);
    tool_write_until(&page, "@program@", stdout);
    fwrite(show_program.text, 1, show_program.len, stdout);
    tool_write_until(&page, NULL, stdout);
}

/* ---- Which plans */

/* Plans that are wrong are shown too: whoever writes an algorithm wants to see why. */
static void add_plans(show_options *o, hki_plans *plans)
{
    hki_check_report report;
    o->plans[o->n++] = plans;
    /* The predictor requires the check too. */
    if (!hki_plans_check(plans, &report) || *o->finding) return;
    snprintf(o->finding, sizeof o->finding, "%.40s: %.*s", plans->plans->algorithm,
             HK_TOOL_TEXT - 43, report.text);
    argp_failure(NULL, 0, 0, "the plans are wrong: %s", o->finding);
}

/* Adds the plans of an algorithm; ends the process if it must have some. */
static void add(show_options *o, const char *algorithm, bool must)
{
    char error[HK_TOOL_TEXT];
    const hki_algo *algo = hki_algo_find(o->call.op, algorithm);
    if (!algo && must)
        tool_fail(TOOL_USAGE, "%s by %s: no such algorithm for this operation",
                  hki_op_name(o->call.op), algorithm);
    hki_plans *plans = algo ? hki_plans_build(algo, o->call, HKI_EVERY_RANK, error) : NULL;
    if (plans && o->n < MOST_ALGORITHMS) add_plans(o, plans);
    if (!plans && must) tool_fail(TOOL_USAGE, "%s", error);
}

/* All algorithms that can do this call. The two that teach most are shown first. */
static void add_all(show_options *o)
{
    const char *first = o->call.layout ? "hierarchical_ring" : "ring";
    const char *second = o->call.layout ? "ring" : "recursive_doubling";
    add(o, first, false);
    add(o, second, false);
    HKI_EACH_ALGO (a, o->call.op)
        if (strcmp(a->name, first) != 0 && strcmp(a->name, second) != 0) add(o, a->name, false);
}

static void collect(show_options *o)
{
    o->call = plan_given.call;
    if (tool_op(o->words[0], &o->call.op)) {
        o->call.count = plan_count(&o->call, sizeof(float) * BLOCK_COUNT * o->call.ranks);
    } else {
        add_plans(o, plan_read(o->words[0]));
        o->call = hki_plans_call(o->plans[0]);
    }
    if (o->call.op == HKI_BARRIER)
        tool_fail(TOOL_USAGE, "a barrier moves no data: there is nothing to show");
    if (hki_op_scans(o->call.op))
        tool_fail(TOOL_USAGE, "%s has no animation: use hocket plan", hki_op_name(o->call.op));
    if (o->call.ranks < 2 || o->call.ranks > MOST_RANKS)
        tool_fail(TOOL_USAGE, "give plans for 2 to 32 ranks");
    if (o->words[1]) add(o, o->words[1], true);
    if (o->other) add(o, o->other, true);
    if (!o->n) add_all(o);
    if (!o->n) tool_fail(TOOL_USAGE, "no algorithm can do this call");
}

/* ---- Command line */

static show_options given = {.language = "en"};

static void take_language(struct argp_state *state, char *text)
{
    static const char *const languages[] = {"en", "zh"};
    given.language = languages[tool_word(state, "--lang", text, languages, 2)];
}

static void take_word(struct argp_state *state, char *text)
{
    if (state->arg_num == 2)
        argp_error(state, "only an operation and an algorithm are possible: remove '%s'",
                   output_escaped(text));
    given.words[state->arg_num] = text;
}

static void check(struct argp_state *state)
{
    if (!given.words[0]) argp_error(state, "no operation: try `hocket show all_reduce > a.html`");
    plan_place(state);
    plan_layout(state);
}

static const tool_option options[] = {
    {"ranks", "N", 1, "number of ranks, 2 to 32 (8)", .number = &plan_given.call.ranks, .low = 2,
     .high = MOST_RANKS},
    {"ranks-per-host", "N", 1, PLAN_PER_HOST_HELP, .number = &plan_given.per_host, .low = 1,
     .high = MOST_RANKS},
    {"compare-with", "ALGO", 1, "show this algorithm beside the first one", .text = &given.other},
    {"root", "R", 1, "root of rooted operations (0)", .number = &plan_given.call.root,
     .high = MOST_RANKS - 1},
    PLAN_HOSTS_OPTION(plan_take_hosts),
    {"lang", "LANG", 1, "language when the page opens: en or zh (en)", .parse = take_language},
    PLAN_RATE_OPTIONS,
    {0},
};

static const char doc[] =
    "Writes a page that animates an algorithm: which rank sends what to whom, and what each rank "
    "holds. "
    "Open it in a browser."
    "\vWithout ALGO the page has all algorithms of the operation, and you choose two. FILE has the "
    "plans of all ranks, as `hocket plan` prints them.\n\n"
    "Examples:\n"
    "  hocket show all_reduce ring --compare-with recursive_doubling > page.html\n"
    "  hocket show all_reduce --hosts 4+4+4 > page.html\n"
    "  hocket plan all_reduce ring --ranks 4 > mine.txt; hocket show mine.txt > page.html";

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_word,
                          .check = check,
                          .args_doc = "OP [ALGO]\nFILE",
                          .doc = doc};
    given.argv = argv;
    plan_given.call.ranks = 8;
    plan_parse(&syntax, argc, argv, ARGP_IN_ORDER); /* the page repeats the command */
    if (isatty(STDOUT_FILENO))
        tool_fail(TOOL_USAGE, "this is a page for a browser: add > page.html");
    collect(&given);
    put_page(&given);
    for (size_t i = 0; i < given.n; i++)
        hki_plans_free(given.plans[i]);
    return TOOL_OK;
}

const tool_command tool_command_show = {"show", "writes a page that animates an algorithm", run};
