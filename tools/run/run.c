/* SPDX-License-Identifier: Apache-2.0
 * hocket run: starts the ranks of a job. */
#include "launch.h"

#include <stdlib.h>
#include <string.h>

#define DEFAULT_RESPAWNS 10

static launch_options given = {.name = "hocket run", .nodes = 1};
static bool node_given, respawn;

static void take_address(struct argp_state *state, const char *option, const char *text)
{
    static char room[512];
    snprintf(room, sizeof room, "%s", text);
    char *copy = room, *colon = strrchr(copy, ':');
    if (!colon || colon == copy || !colon[1]) {
        argp_error(state, "%s %s: give ADDR:PORT, such as 10.0.0.1:29500", option, text);
        return;
    }
    char what[32];
    snprintf(what, sizeof what, "%s: port", option);
    tool_number(state, what, colon + 1, 1, 65535);
    *colon = 0;
    if (*copy == '[' && colon[-1] == ']') {
        copy++;
        colon[-1] = 0;
    }
    given.addr = copy;
    given.port = colon + 1;
}

static void take_master(struct argp_state *state, char *text)
{
    if (!given.joins) take_address(state, "--master", text);
}

static void take_join(struct argp_state *state, char *text)
{
    take_address(state, "--join", text);
    given.joins = true;
}

static void check_recovery(struct argp_state *state)
{
    launch_options *o = &given;
    const char *join = hki_env("HOCKET_LAUNCH") ? NULL : hki_env("HOCKET_JOIN");
    o->joins |= o->addr && join && hki_is_on(join);
    if (o->joins && !o->min_ranks) o->min_ranks = 1;
    if (o->min_ranks > o->ranks)
        argp_error(state, "--min-ranks %d is more than -n %d: it counts this machine's ranks",
                   o->min_ranks, o->ranks);
    if (respawn && !o->min_ranks) argp_error(state, "--respawn needs --min-ranks");
    if (o->max_respawns && !respawn) argp_error(state, "--max-respawns needs --respawn");
    if (o->min_ranks && o->addr && strtol(o->port, NULL, 10) > 65535 - LAUNCH_JOIN_PORT)
        argp_error(state, "port %s: joins use the port plus 2: give a lower one", o->port);
    if (respawn && !o->max_respawns) o->max_respawns = DEFAULT_RESPAWNS;
}

static void check(struct argp_state *state)
{
    const launch_options *o = &given;
    if (!o->ranks) argp_error(state, "no number of ranks: give -n, such as -n 4");
    if (!o->argv || !o->argv[0]) argp_error(state, "no program: give it after `--`");
    check_recovery(state);
    if (o->joins) return;
    if (o->nodes > 1 && (!o->addr || !node_given))
        argp_error(state, "--nodes %d needs --node and --master", o->nodes);
    if (o->nodes == 1 && (o->addr || node_given) && !(o->addr && o->min_ranks))
        argp_error(state, "--node and --master are for several machines: give --nodes");
    if (o->node >= o->nodes)
        argp_error(state, "--node %d is not below --nodes %d: machines count from 0", o->node,
                   o->nodes);
}

static void take_timeout(struct argp_state *state, char *text)
{
    given.timeout_us = 0;
    if (hki_parse_time(text, &given.timeout_us) ? given.timeout_us > 0 : hki_is_off(text)) return;
    argp_error(state, "--timeout %s: give a time such as 30, 300ms or 5min", text);
}

static void take_bind(struct argp_state *state, char *text)
{
    static const char *const binds[] = {"core", "none"};
    given.unbound = hki_is_off(text) || tool_word(state, "--bind", text, binds, 2) == 1;
}

static void take_pace(struct argp_state *state, char *text)
{
    uint64_t rate;
    if (!hki_is_off(text) && !hki_parse_rate(text, &rate))
        argp_error(state, "--pace %s: give a rate such as 1gbit, 100mbit or 125M", text);
    given.pace = text;
}

static void take_program(struct argp_state *state, char *text)
{
    given.argv = state->argv + state->next - 1;
    state->next = state->argc; /* the rest is its own */
}

static const tool_option options[] = {
    {"ranks", "N", 1, "ranks to start on this machine", 'n', .integer = &given.ranks, .low = 1,
     .high = 4096},
    {"timeout", "S", 1, "end the job after this time (seconds, or 300ms, 5min) with exit code 124",
     .parse = take_timeout},
    {"prefix", NULL, 1, "write \"[rank] \" before each line of output", .flag = &given.prefix},
    {"verbose", NULL, 1, "print the settings of the ranks", 'v', .flag = &given.verbose},
    {"bind", "none|core", 2,
     "core (default): each rank gets whole cores of its own, in the order of NUMA nodes and L3 "
     "caches. With more ranks than cores, each gets one CPU",
     .parse = take_bind},
    {"transport", "NAME", 2, "how ranks exchange data: auto, or one of `hocket info transports`",
     .transport = &given.transport},
    {"ranks-per-host", "N", 2,
     "emulate hosts of N ranks each: TCP between them, shared memory inside",
     .integer = &given.hosts_of, .low = 1, .high = 4096},
    {"hosts-of", .flags = OPTION_ALIAS},
    {"pace", "RATE", 2, "limit the TCP rate of each rank: 1gbit, 100mbit, or bytes per second",
     .parse = take_pace},
    {"nodes", "M", 3, "number of machines; run the same command on each, with its own --node",
     .integer = &given.nodes, .low = 1, .high = 65536},
    {"node", "K", 3, "number of this machine, from 0", .integer = &given.node, .high = 65535,
     .flag = &node_given},
    {"master", "ADDR:PORT", 3, "address of machine 0 and a free port there", .parse = take_master},
    {"min-ranks", "N", 4,
     "continue after a rank fails while N ranks remain on this machine. The program must call "
     "hk_comm_shrink",
     .integer = &given.min_ranks, .low = 1, .high = 4096},
    {"respawn", NULL, 4, "respawn each failed rank. The program must call hk_comm_admit",
     .flag = &respawn},
    {"max-respawns", "K", 4, "respawn at most K ranks on this machine (default 10)",
     .integer = &given.max_respawns, .low = 1, .high = 4096},
    {"join", "ADDR:PORT", 4,
     "add the ranks to a running job that has --min-ranks: the address of any of its machines, and "
     "the port of its --master",
     .parse = take_join},
    {0},
};

static const char doc[] =
    "Starts N ranks of a program on this machine, and waits until all have ended. Each rank finds "
    "its number, the number of ranks and the bootstrap address in its environment. The program may "
    "be a Python file."
    "\vWhen a rank fails, hocket run ends the others (SIGTERM, after 5 s SIGKILL) and returns the "
    "exit code of that rank, unless --min-ranks lets the job continue "
    "(docs/guides/recovery-launch.md). "
    "It passes INT, TERM and HUP on to the ranks. Another INT kills them, and so does a TERM or "
    "HUP that comes a second or more after the first signal. "
    "Ctrl-\\ prints what each rank is doing. No rank survives the launcher. "
    "The first rank reads standard input, unless that is a terminal.\n\n"
    "Examples:\n"
    "  hocket run -n 4 -- ./train --epochs 3\n"
    "  hocket run -n 4 --ranks-per-host 2 --pace 1gbit -- ./train\n"
    "  hocket run -n 8 --nodes 2 --node 0 --master 10.0.0.1:29500 -- ./train\n"
    "  hocket run -n 8 --join 10.0.0.2:29500 -- ./train";

static int run(int argc, char **argv)
{
    tool_syntax syntax = {.options = options,
                          .argument = take_program,
                          .check = check,
                          .args_doc = "-- PROGRAM [ARGS...]",
                          .doc = doc};
    tool_parse_syntax(&syntax, argc, argv, ARGP_IN_ORDER);
    if (given.joins)
        launch_relay_find_job(&given);
    else if (given.addr)
        launch_set_fingerprint(&given);
    return launch(&given);
}

const tool_command tool_command_run = {"run", "starts the ranks of a job", run};
