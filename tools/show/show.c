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
    hk_tool_call call;
    const char *words[2]; /* OP and ALGO, or FILE */
    const char *other;    /* --compare-with */
    const char *language;
    hk_tool_rates rates;
    plan_placement placement;
    char **argv;
    /* What is on the page */
    hk_tool_plans *plans[MOST_ALGORITHMS];
    size_t n;
    char finding[HK_TOOL_TEXT]; /* the checker's first objection; "" if all plans are right */
} show_options;

/* ---- Text in a page */

static void put_escaped(const char *text) { output_text(stdout, text, HK_TOOL_XML); }

static void put_file(const tool_file *file) { fwrite(file->text, 1, file->len, stdout); }

/* ---- What replaces the marks of page.html */

static hk_tool_call call_of(const hk_tool_plans *plans)
{
    hk_tool_call call;
    uint32_t steps, blocks;
    hk_tool_plans_shape(plans, &call, &steps, &blocks);
    return call;
}

static void put_language(const show_options *o) { fputs(o->language, stdout); }
static void put_style(const show_options *o) { put_file(&show_style); }
static void put_program(const show_options *o) { put_file(&show_program); }

static void put_title(const show_options *o)
{
    const hk_tool_call call = call_of(o->plans[0]);
    printf("%s by %s", call.op, call.algorithm);
    if (o->n > 1) printf(" and %s", call_of(o->plans[1]).algorithm);
}

/* The host of each rank, if it is known. */
static void put_hosts(const hk_tool_call *call)
{
    char error[HK_TOOL_TEXT];
    uint32_t host[MOST_RANKS];
    if (!call->hosts || !hk_tool_hosts(call->hosts, host, MOST_RANKS, error)) return;
    for (uint32_t r = 0; r < call->ranks; r++)
        printf("%s%u", r ? ", " : "\"hosts\": [", host[r]);
    printf("], ");
}

static void put_call(const show_options *o)
{
    const hk_tool_call call = call_of(o->plans[0]);
    const hk_tool_rates *r = &o->rates;
    printf("{\"op\": \"%s\", \"ranks\": %u, \"root\": %u, ", call.op, call.ranks, call.root);
    put_hosts(&call);
    printf("\"model\": {\"alpha\": %g, \"issue\": %g, \"beta\": %g, \"remoteAlpha\": %g, "
           "\"remoteBeta\": %g}, \"far\": {\"issue\": %g, \"beta\": %g}, \"finding\": ",
           r->near.latency_us, 2 * r->near.message_us, r->near.gb_per_s, r->far.latency_us,
           r->link_gb_per_s, 2 * r->far.message_us, r->far.gb_per_s);
    output_json(stdout, o->finding);
    puts("}");
}

static const char *summary_of(const hk_tool_call *call)
{
    hk_tool_algo a;
    for (size_t i = 0; hk_tool_algo_at(i, &a); i++)
        if (!strcmp(a.op, call->op) && !strcmp(a.name, call->algorithm)) return a.summary;
    return "";
}

static void put_prediction(const show_options *o, const hk_tool_plans *plans, size_t bytes)
{
    printf("%s[%zu", bytes > MIN_BYTES ? "," : "", bytes);
    for (hk_tool_term term = HK_TERM_ALL; term < HK_TERMS; term++) {
        const double us = hk_tool_plans_estimate(plans, &o->rates, bytes, term);
        if (us < 0) argp_failure(NULL, TOOL_COMMUNICATOR, 0, "out of memory");
        printf(",%g", us);
    }
    putchar(']');
}

/* Returns false if any plans never finish or do nothing. */
static bool has_predictions(const show_options *o)
{
    for (size_t i = 0; i < o->n; i++)
        if (hk_tool_plans_estimate(o->plans[i], &o->rates, MIN_BYTES, HK_TERM_ALL) <= 0)
            return false;
    return true;
}

/* Writes the rows that page/times.js reads: one for each position of the size slider, and one for
 * the size of built plans. */
static void put_times(const show_options *o, const hk_tool_plans *plans)
{
    const size_t own = sizeof(float) * BLOCK_COUNT * o->call.ranks;
    for (size_t bytes = MIN_BYTES; bytes <= MAX_BYTES; bytes *= 2) {
        put_prediction(o, plans, bytes);
        if (bytes < own && own < 2 * bytes) put_prediction(o, plans, own);
    }
}

static void put_plans(const show_options *o)
{
    const bool with_times = has_predictions(o);
    for (size_t i = 0; i < o->n; i++) {
        const hk_tool_call call = call_of(o->plans[i]);
        printf("<script type=\"text/plain\" class=\"plans\" data-name=\"%s\" data-about=\"",
               call.algorithm);
        put_escaped(summary_of(&call));
        fputs("\" data-times=\"[", stdout);
        if (with_times) put_times(o, o->plans[i]);
        puts("]\">");
        for (uint32_t rank = 0; rank < call.ranks; rank++)
            plan_write(o->plans[i], rank, 0, 0, stdout);
        puts("</script>");
    }
}

static void put_command(const show_options *o)
{
    fputs("hocket show", stdout);
    for (int i = 1; o->argv[i]; i++) {
        const char *quote = strchr(o->argv[i], ' ') ? "&#34;" : "";
        printf(" %s", quote);
        put_escaped(o->argv[i]);
        fputs(quote, stdout);
    }
}

static const struct mark {
    const char *name;
    void (*put)(const show_options *);
} marks[] = {{"@language@", put_language}, {"@title@", put_title}, {"@style@", put_style},
             {"@command@", put_command},   {"@call@", put_call},   {"@plans@", put_plans},
             {"@program@", put_program}};

static void put_page(const show_options *o)
{
    const char *text = (const char *)show_page.text, *end = text + show_page.len;
    while (text < end) {
        const struct mark *mark = NULL;
        for (size_t i = 0; *text == '@' && i < sizeof marks / sizeof *marks; i++)
            if (!strncmp(text, marks[i].name, strlen(marks[i].name))) mark = &marks[i];
        if (mark) {
            mark->put(o);
            text += strlen(mark->name);
        } else {
            putchar(*text++);
        }
    }
}

/* ---- Which plans */

/* Plans that are wrong are shown too: whoever writes an algorithm wants to see why. */
static void add_plans(show_options *o, hk_tool_plans *plans)
{
    hk_tool_report report;
    o->plans[o->n++] = plans;
    hk_tool_plans_check(plans, &report); /* the predictor requires it too */
    if (!report.status || *o->finding) return;
    snprintf(o->finding, sizeof o->finding, "%.40s: %.*s", call_of(plans).algorithm,
             HK_TOOL_TEXT - 43, report.finding);
    argp_failure(NULL, 0, 0, "the plans are wrong: %s", o->finding);
}

/* Adds the plans of an algorithm; ends the process if it must have some. */
static void add(show_options *o, const char *algorithm, bool must)
{
    char error[HK_TOOL_TEXT];
    hk_tool_call call = o->call;
    call.algorithm = algorithm;
    hk_tool_plans *plans = hk_tool_plans_build(&call, HK_TOOL_ALL_RANKS, error);
    if (plans && o->n < MOST_ALGORITHMS) add_plans(o, plans);
    if (!plans && must) tool_fail(TOOL_USAGE, "%s", error);
}

/* All algorithms that can do this call. The two that teach most are shown first. */
static void add_all(show_options *o)
{
    const char *first = o->call.hosts ? "hierarchical_ring" : "ring";
    const char *second = o->call.hosts ? "ring" : "recursive_doubling";
    hk_tool_algo a;
    add(o, first, false);
    add(o, second, false);
    for (size_t i = 0; hk_tool_algo_at(i, &a); i++)
        if (!strcmp(a.op, o->call.op) && strcmp(a.name, first) && strcmp(a.name, second))
            add(o, a.name, false);
}

static void collect(show_options *o)
{
    hk_tool_op op;
    if (tool_op(o->words[0], &op)) {
        const size_t bytes = sizeof(float) * BLOCK_COUNT * o->call.ranks;
        o->call.op = op.name;
        o->call.count = plan_count(&op, HK_F32, o->call.ranks, bytes);
    } else {
        add_plans(o, plan_read(o->words[0]));
        o->call = call_of(o->plans[0]);
    }
    if (!strcmp(o->call.op, "barrier"))
        tool_fail(TOOL_USAGE, "a barrier moves no data: there is nothing to show");
    if (tool_op(o->call.op, &op) && op.reduces > HK_TOOL_ALL)
        tool_fail(TOOL_USAGE, "%s has no animation: use hocket plan", op.name);
    if (o->call.ranks < 2 || o->call.ranks > MOST_RANKS)
        tool_fail(TOOL_USAGE, "give plans for 2 to 32 ranks");
    if (o->words[1]) add(o, o->words[1], true);
    if (o->other) add(o, o->other, true);
    if (!o->n) add_all(o);
    if (!o->n) tool_fail(TOOL_USAGE, "no algorithm can do this call");
}

/* ---- Command line */

static show_options given = {.call = {.ranks = 8, .dtype = HK_F32, .redop = HK_SUM},
                             .language = "en"};

static void take_hosts(struct argp_state *state, char *text)
{
    given.call.hosts = text;
    given.call.ranks = plan_hosts(state, text);
}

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
    plan_place(state, &given.call, given.placement);
}

static const tool_option options[] = {
    {"ranks", "N", 1, "number of ranks, 2 to 32 (8)", .number = &given.call.ranks, .low = 2,
     .high = MOST_RANKS},
    {"ranks-per-host", "N", 1, PLAN_PER_HOST_HELP, .number = &given.placement.per_host, .low = 1,
     .high = MOST_RANKS},
    {"compare-with", "ALGO", 1, "show this algorithm beside the first one", .text = &given.other},
    {"root", "R", 1, "root of rooted operations (0)", .number = &given.call.root,
     .high = MOST_RANKS - 1},
    {"hosts", "HOSTS", 1, PLAN_HOSTS_HELP, .parse = take_hosts},
    {"lang", "LANG", 1, "language when the page opens: en or zh (en)", .parse = take_language},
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
                          .doc = doc,
                          .children = plan_rate_options,
                          .child_input = &given.rates};
    given.argv = argv;
    tool_parse_syntax(&syntax, argc, argv, ARGP_IN_ORDER); /* the page repeats the command */
    if (isatty(STDOUT_FILENO))
        tool_fail(TOOL_USAGE, "this is a page for a browser: add > page.html");
    collect(&given);
    put_page(&given);
    for (size_t i = 0; i < given.n; i++)
        hk_tool_plans_free(given.plans[i]);
    return TOOL_OK;
}

const tool_command tool_command_show = {"show", "writes a page that animates an algorithm", run};
