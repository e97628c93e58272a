/* SPDX-License-Identifier: Apache-2.0
 * hocket perf: reads the command line, and starts or joins the ranks. */
#include "bootstrap/launchers/launch.h"
#include "plans/plans.h"
#include "perf.h"
#include "run/launch.h"

#include <stdlib.h>
#include <string.h>

static perf_options given = {.min = 8,
                             .max = 4 << 20,
                             .factor = 4,
                             .dtype = HK_F32,
                             .redop = HK_SUM,
                             .options = HK_OPTIONS_INIT};

static void take_op(struct argp_state *state, char *text)
{
    perf_options *o = &given;
    const char *names[32];
    size_t n = tool_op_names(names, true);
    names[n++] = "send_recv";
    names[n++] = "init";
    if (o->name) argp_error(state, "only one operation is possible: remove '%s'", text);
    o->name = names[tool_word(state, "operation", text, names, n)];
    if (!hki_op_parse(o->name, &o->op)) o->op = HKI_SEND;
}

static void check_cuda(struct argp_state *state, const perf_options *o)
{
    if (!strcmp(o->name, "init") || !strcmp(o->name, "barrier"))
        argp_error(state, "%s has no buffers: remove --device cuda", o->name);
    if (o->registered)
        argp_error(state, "--registered allocates host memory: remove it or --device cuda");
    if (o->fresh) argp_error(state, "--fresh is for CPU caches: remove it or --device cuda");
}

static void check(struct argp_state *state)
{
    perf_options *o = &given;
    const bool pairs = o->name && !strcmp(o->name, "send_recv");
    if (!o->name) argp_error(state, "no operation: try `hocket perf all_reduce -n 2`");
    if (o->min == 0) o->min = 1;
    if (o->min > o->max) argp_error(state, "-b %zu is above -e %zu", o->min, o->max);
    if (o->matrix && !pairs) argp_error(state, "--matrix is for send_recv");
    if (o->in_place && !hki_op_in_place(o->op))
        argp_error(state, "--in-place: %s cannot be in place", o->name);
    if (!hki_can_reduce(o->dtype, o->redop))
        argp_error(state, "--redop %s is for integer types: add --dtype i32",
                   hk_redop_name(o->redop));
    if (o->fresh && o->op == HKI_SEND) argp_error(state, "--fresh is for collective operations");
    if (o->cuda) check_cuda(state, o);
    if (o->algo && o->op == HKI_SEND) argp_error(state, "--algo: %s has no algorithms", o->name);
    if (o->algo) o->algo = tool_take_algo(state, "--algo", o->algo, o->op)->name;
    if (o->options.wire && !hki_op_reduces(o->op))
        argp_error(state, "--wire: %s adds nothing", o->name);
    if (pairs && o->ranks == 1) argp_error(state, "send_recv needs two ranks: -n 2");
}

static void take_factor(struct argp_state *state, char *text)
{
    if (!hki_parse_real(text, &given.factor) || !(given.factor > 1))
        argp_error(state, "-f %s: give a number above 1, such as 2 or 1.25", text);
}

static void take_executor(struct argp_state *state, char *text)
{
    static const char *const executors[] = {"auto", "inline", "event"};
    given.executor = executors[tool_word(state, "--executor", text, executors, 3)];
}

static void take_device(struct argp_state *state, char *text)
{
    static const char *const devices[] = {"cpu", "cuda"};
    given.cuda = tool_word(state, "--device", text, devices, 2) == 1;
}

static void take_wire(struct argp_state *state, char *text)
{
    const hki_codec *codec = tool_wire(state, text);
    given.options.wire = codec ? codec->name : NULL;
    if (!codec) unsetenv("HOCKET_WIRE");
}

static const tool_option options[] = {
    {"ranks", "N", 1,
     "start N ranks. Without -n, perf is a rank of the job that started it (hocket run, torchrun, "
     "srun, mpirun)",
     'n', .integer = &given.ranks, .low = 1, .high = 4096},
    {"begin", "BYTES", 2, "smallest size of the full vector (8), such as 4K, 16M, 1G", 'b',
     .size = &given.min},
    {"end", "BYTES", 2, "largest size (4M)", 'e', .size = &given.max},
    {"factor", "F", 2, "multiply the size by F each time (4), such as 1.25", 'f',
     .parse = take_factor},
    {"dtype", "TYPE", 3, "<types> (f32)", .dtype = &given.dtype},
    {"redop", "OP", 3, "<reductions> (sum)", .redop = &given.redop},
    {"in-place", NULL, 3, "send and receive buffers are the same", .flag = &given.in_place},
    {"fresh", NULL, 3,
     "write the inputs anew before each call, outside of the timed part. Inputs that never change "
     "stay in the readers' caches",
     .flag = &given.fresh},
    {"registered", NULL, 3, "use buffers from hk_mem_alloc instead of malloc",
     .flag = &given.registered},
    {"device", "cpu|cuda", 3,
     "where the buffers are (cpu). With cuda (experimental), the ranks of a host take its visible "
     "GPUs round-robin, and no algorithm or prediction is shown",
     .parse = take_device},
    {"algo", "NAME", 4, "force an algorithm (`hocket info algos`)", .text = &given.algo},
    {"transport", "NAME", 4, "how ranks exchange data: auto, or one of `hocket info transports`",
     .transport = &given.transport},
    {"executor", "auto|inline|event", 4, "how plans are run", .parse = take_executor},
    {"wire", "FORMAT", 4,
     "compress inter-host traffic (`hocket info wire`): all_reduce, reduce_scatter, reduce",
     .parse = take_wire},
    {"matrix", NULL, 5, "send_recv: every pair of ranks, one after the other",
     .flag = &given.matrix},
    {"json", "FILE", 5, "also write the results to FILE", .text = &given.json},
    {"joined", .group = 5, .flags = OPTION_HIDDEN, .flag = &given.joined},
    {0},
};

static const char doc[] =
    "Measures a collective operation, send_recv (messages between neighboring ranks) or init "
    "(creating communicators), and checks every element."
    "\vOperations: <operations> send_recv init. Sizes are those of the full vector. If the "
    "operation splits it, each rank has bytes / ranks, or a block of another length if the name "
    "ends in _v. The exit code is 1 if an element was wrong.\n\n"
    "Examples:\n"
    "  hocket perf all_reduce -n 2 -b 8 -e 64M -f 8\n"
    "  hocket perf all_gather -n 4 --algo ring --transport tcp --json out.json\n"
    "  hocket perf all_reduce -n 2 --device cuda -b 1M -e 64M\n"
    "  hocket run -n 4 --ranks-per-host 2 -- hocket perf all_reduce\n"
    "  hocket perf send_recv -n 4 --matrix -b 64K -e 64K";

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
    const uint64_t begin = hki_now_ns();
    perf_must(NULL, "making the communicator", hk_comm_create_env(&r->comm, &config));
    r->create_us = (double)(hki_now_ns() - begin) / 1e3;
    r->rank = hk_comm_rank(r->comm);
    r->ranks = hk_comm_ranks(r->comm);
}

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_op,
                          .check = check,
                          .args_doc = "OPERATION",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, 0);
    if (given.ranks && !given.joined) return launch_command(given.ranks, "--joined", argc, argv);
    if (!hki_launch_in_job())
        tool_fail(TOOL_USAGE,
                  "no job: give -n (`hocket perf %s -n 2`), or start it with `hocket run`",
                  given.name);
    setenv("HOCKET_LOSSLESS", "off", 1); /* the data is artificial */
    perf_run r = {.o = &given};
    if (given.cuda) perf_cuda_load();
    meet(&r);
    if (given.cuda) r.gpus = perf_cuda_select(r.comm);
    if (given.op != HKI_SEND)
        perf_collective(&r);
    else if (!strcmp(given.name, "init"))
        perf_init(&r);
    else if (r.ranks > 1)
        perf_send_recv(&r);
    else
        tool_fail(TOOL_USAGE, "send_recv needs two ranks");
    const int code = perf_report_end(&r);
    perf_must(NULL, "hk_comm_destroy", hk_comm_destroy(r.comm));
    if (given.cuda) perf_cuda_release(&r.gpus[r.rank]);
    free(r.gpus);
    free(r.results);
    return code;
}

const tool_command tool_command_perf = {"perf", "measures an operation and checks its results",
                                        run};
