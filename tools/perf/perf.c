/* SPDX-License-Identifier: Apache-2.0
 * hocket perf: reads the command line, and starts or joins the ranks. */
#include "run/launch.h"
#include "perf.h"

#include <stdlib.h>
#include <string.h>

enum {
    OPT_ALGO = 256,
    OPT_TRANSPORT,
    OPT_DTYPE,
    OPT_REDOP,
    OPT_REGISTERED,
    OPT_IN_PLACE,
    OPT_FRESH,
    OPT_EXECUTOR,
    OPT_WIRE,
    OPT_JSON,
    OPT_MATRIX,
    OPT_JOINED
};

static const struct argp_option options[] = {
    {"ranks", 'n', "N", 0,
     "start N ranks. Without -n, perf is a rank of the job that started it (hocket run, torchrun, "
     "srun, mpirun)",
     1},
    {"begin", 'b', "BYTES", 0, "smallest size of the full vector (8), such as 4K, 16M, 1G", 2},
    {"end", 'e', "BYTES", 0, "largest size (4M)", 2},
    {"factor", 'f', "F", 0, "multiply the size by F each time (4), such as 1.25", 2},
    {"dtype", OPT_DTYPE, "TYPE", 0, "<types> (f32)", 3},
    {"redop", OPT_REDOP, "OP", 0, "<reductions> (sum)", 3},
    {"in-place", OPT_IN_PLACE, NULL, 0, "send and receive buffers are the same", 3},
    {"fresh", OPT_FRESH, NULL, 0,
     "write the inputs anew before each call, outside of the timed part. Inputs that never change "
     "stay in the caches of who reads them",
     3},
    {"registered", OPT_REGISTERED, NULL, 0, "use buffers from hk_mem_alloc instead of malloc", 3},
    {"algo", OPT_ALGO, "NAME", 0, "force an algorithm (`hocket info algos`)", 4},
    {"transport", OPT_TRANSPORT, "NAME", 0,
     "how ranks exchange data: auto, or one of `hocket info transports`", 4},
    {"executor", OPT_EXECUTOR, "auto|inline|event", 0, "how plans are run", 4},
    {"wire", OPT_WIRE, "FORMAT", 0,
     "encode what hosts send each other (`hocket info wire`): all_reduce, reduce_scatter, reduce",
     4},
    {"matrix", OPT_MATRIX, NULL, 0, "send_recv: every pair of ranks, one after the other", 5},
    {"json", OPT_JSON, "FILE", 0, "also write the results to FILE", 5},
    {"joined", OPT_JOINED, NULL, OPTION_HIDDEN, NULL, 5},
    {0},
};

static const char *const executors[] = {"auto", "inline", "event"};

static void take_op(struct argp_state *state, perf_options *o, const char *text)
{
    const char *names[32];
    size_t n = 0;
    for (; n < perf_ops_n; n++)
        names[n] = perf_ops[n].name;
    names[n++] = "send_recv";
    names[n++] = "init";
    if (o->name) argp_error(state, "only one operation is possible: remove '%s'", text);
    const size_t i = tool_word(state, "operation", text, names, n);
    o->name = names[i];
    if (i < perf_ops_n && tool_op(o->name, &o->is)) o->op = &perf_ops[i];
}

/* The algorithms of an operation are what can be forced. */
static void check_algo(struct argp_state *state, perf_options *o)
{
    const char *names[64];
    if (!o->op) argp_error(state, "--algo: %s has no algorithms", o->name);
    const size_t n = tool_algos(o->name, names);
    o->algo = names[tool_word(state, "--algo", o->algo, names, n)];
}

static void check(struct argp_state *state, perf_options *o)
{
    const bool pairs = o->name && !strcmp(o->name, "send_recv");
    if (!o->name) argp_error(state, "no operation: try `hocket perf all_reduce -n 2`");
    if (o->min > o->max) argp_error(state, "-b %zu is above -e %zu", o->min, o->max);
    if (o->matrix && !pairs) argp_error(state, "--matrix is for send_recv");
    if (o->in_place && !o->is.in_place)
        argp_error(state, "--in-place: %s cannot be in place", o->name);
    if (!hk_tool_reduces(o->dtype, o->redop))
        argp_error(state, "--redop %s is for integer types: add --dtype i32",
                   hk_redop_name(o->redop));
    if (o->fresh && !o->op) argp_error(state, "--fresh is for collective operations");
    if (o->algo) check_algo(state, o);
    if (o->options.wire && !o->is.reduces) argp_error(state, "--wire: %s adds nothing", o->name);
    if (pairs && o->ranks == 1) argp_error(state, "send_recv needs two ranks: -n 2");
}

static error_t take(int key, char *text, struct argp_state *state)
{
    perf_options *o = state->input;
    switch (key) {
    case 'n':
        o->ranks = (int)tool_number(state, "-n", text, 1, 4096);
        break;
    case 'b':
        o->min = tool_size(state, "-b", text);
        break;
    case 'e':
        o->max = tool_size(state, "-e", text);
        break;
    case 'f':
        if (!hk_tool_real(text, &o->factor) || !(o->factor > 1))
            argp_error(state, "-f %s: give a number above 1, such as 2 or 1.25", text);
        break;
    case OPT_DTYPE:
        o->dtype = tool_dtype(state, text);
        break;
    case OPT_REDOP:
        o->redop = tool_redop(state, text);
        break;
    case OPT_IN_PLACE:
        o->in_place = true;
        break;
    case OPT_FRESH:
        o->fresh = true;
        break;
    case OPT_REGISTERED:
        o->registered = true;
        break;
    case OPT_ALGO:
        o->algo = hk_tool_algo_current_name(text);
        break;
    case OPT_TRANSPORT:
        o->transport = tool_transport(state, text);
        break;
    case OPT_EXECUTOR:
        o->executor = executors[tool_word(state, "--executor", text, executors, 3)];
        break;
    case OPT_WIRE:
        o->options.wire = tool_wire(state, text);
        if (!o->options.wire) unsetenv("HOCKET_WIRE");
        break;
    case OPT_MATRIX:
        o->matrix = true;
        break;
    case OPT_JSON:
        o->json = text;
        break;
    case OPT_JOINED:
        o->joined = true;
        break;
    case ARGP_KEY_ARG:
        take_op(state, o, text);
        break;
    case ARGP_KEY_END:
        if (o->min == 0) o->min = 1;
        check(state, o);
        break;
    default:
        return ARGP_ERR_UNKNOWN;
    }
    return 0;
}

static const char doc[] =
    "Measures a collective operation, send_recv (messages between neighboring ranks) or init "
    "(creating communicators), and checks every element."
    "\vOperations: <operations> send_recv init. Sizes are those of the full vector. If the "
    "operation splits it, each rank has bytes / ranks, or a block of another length if the name "
    "ends in _v. The exit code is 1 if an element was wrong.\n\n"
    "Examples:\n"
    "  hocket perf all_reduce -n 2 -b 8 -e 64M -f 8\n"
    "  hocket perf all_gather -n 4 --algo ring --transport tcp --json out.json\n"
    "  hocket run -n 4 --hosts-of 2 -- hocket perf all_reduce\n"
    "  hocket perf send_recv -n 4 --matrix -b 64K -e 64K";

/* Runs itself as the ranks of a job; the arguments are the same. */
static int start_ranks(const perf_options *o, int argc, char **argv)
{
    char self[4096];
    if (!launch_self("hocket perf", self)) return TOOL_COMMUNICATOR;
    char **args = tool_alloc((size_t)(argc + 3) * sizeof *args);
    args[0] = self;
    args[1] = (char *)"perf";
    args[2] = (char *)"--joined";
    memcpy(args + 3, argv + 1, (size_t)(argc - 1) * sizeof *args);
    const int code = launch(
        &(launch_options){.name = "hocket perf", .ranks = o->ranks, .nodes = 1, .argv = args});
    free(args);
    return code;
}

static void meet(perf_run *r)
{
    char forced[128];
    hk_config config = HK_CONFIG_INIT;
    config.transport = r->o->transport;
    config.executor = r->o->executor;
    config.wire = "off"; /* --wire is said with each call, whose results are compared accordingly */
    if (r->o->algo) {
        snprintf(forced, sizeof forced, "%s:%s", r->o->name, r->o->algo);
        config.algorithm = forced;
    }
    const uint64_t begin = tool_now_ns();
    perf_must(NULL, "making the communicator", hk_comm_create_env(&r->comm, &config));
    r->create_us = (double)(tool_now_ns() - begin) / 1e3;
    r->rank = hk_comm_rank(r->comm);
    r->ranks = hk_comm_ranks(r->comm);
}

static int run(int argc, char **argv)
{
    static const struct argp argp = {.options = options,
                                     .parser = take,
                                     .args_doc = "OPERATION",
                                     .doc = doc,
                                     .help_filter = tool_help};
    perf_options o = {.min = 8,
                      .max = 4 << 20,
                      .factor = 4,
                      .dtype = HK_F32,
                      .redop = HK_SUM,
                      .options = HK_OPTIONS_INIT};
    tool_parse(&argp, argc, argv, 0, &o);
    if (o.ranks && !o.joined) return start_ranks(&o, argc, argv);
    if (!tool_in_job()) {
        fprintf(
            stderr,
            "hocket perf: no job: give -n (`hocket perf %s -n 2`), or start it with `hocket run`\n",
            o.name);
        return TOOL_USAGE;
    }
    perf_run r = {.o = &o};
    meet(&r);
    if (o.op)
        perf_collective(&r);
    else if (!strcmp(o.name, "init"))
        perf_init(&r);
    else if (r.ranks > 1)
        perf_send_recv(&r);
    else
        fprintf(stderr, "hocket perf: send_recv needs two ranks\n");
    const int code = o.op || r.ranks > 1 || !strcmp(o.name, "init") ? perf_report_end(&r)
                                                                    : TOOL_USAGE;
    perf_must(NULL, "hk_comm_destroy", hk_comm_destroy(r.comm));
    free(r.results);
    return code;
}

const tool_command tool_command_perf = {"perf", "measures an operation and checks its results",
                                        run};
