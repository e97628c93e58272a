/* SPDX-License-Identifier: Apache-2.0
 * Words the result of the analysis. */
#include "why/lines.h"

#include "secure/libcrypto.h"

#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define NAMED_RANGES 8

static const char if_slow[] = "If the job is slow, see `hocket top`, or trace it with "
                              "`hocket report`.";
static const char if_killed[] =
    "See [its|their] output. If [it was|they were] killed, look for the OOM killer in "
    "`dmesg` on $host, and for a limit in the scheduler's log.";
static const char if_differs[] =
    "Look for an error in the output, or for a condition, a shape, "
    "a logged metric or a number of batches that differs between ranks.";

/* $NAME is a fact (see say_fact), and the brackets hold [singular|plural] and <present|past>. */
static const struct {
    cause_kind kind;
    const char *sentence, *advice;
} findings[] = {
    [FOUND_NOTHING] = {CAUSE_NONE, "No rank is blocked.", if_slow},
    [FOUND_FINISHED] = {CAUSE_NONE, "The ranks on this host have finished their calls.", NULL},
    [FOUND_LATE_EXIT_CODE] = {CAUSE_DIED, "$who exited with code $number after its last call.",
                              "See its output."},
    [FOUND_RESTART] = {CAUSE_OTHER, "The ranks have stopped for a restart$trigger.",
                       "They resume when their launcher starts them again. If it does not, see its "
                       "output."},
    [FOUND_IDLE] = {CAUSE_NONE, "No rank is blocked, and the last call was $text$time ago.",
                    "The ranks compute, or wait outside hocket, such as for a file system."},
    [FOUND_SLOW_CALL] =
        {CAUSE_NONE,
         "No rank is missing from a call, but rank $rank0 has been in $call0 for $time.", if_slow},
    [FOUND_BACKEND] =
        {CAUSE_OTHER,
         "All its ranks have made $call0, but the backend <has|had> not finished it after $time.",
         "Check the network between the hosts, and their GPUs. For NCCL, run the job with "
         "NCCL_DEBUG=INFO."},
    [FOUND_STREAM] = {CAUSE_LATE,
                      "$who $is late: [its stream has|their streams have] not reached "
                      "$call0 for $time.",
                      NULL},
    [FOUND_REMOTE_DIFFERENCE] = {CAUSE_DIFFERENT_CALL, "The job ended with $text.",
                                 "Their output has the calls, and so has `hocket why` on $host."},
    [FOUND_STARTING] =
        {CAUSE_NONE, "Rank $rank0 <has been|was> in $text for $time.",
         "Another rank may not have got there, or a firewall may block a port. Run `hocket why` on "
         "the job's other hosts too."},
    [FOUND_STILL_RUNNING] = {CAUSE_NONE,
                             "Rank $first is still running, but has destroyed its communicators.",
                             "If it should have ended, look for a thread or an exit handler: "
                             "`py-spy dump --pid $pid` shows them."},
    [FOUND_INTERRUPTED] = {CAUSE_NONE, "The job was interrupted while no rank was blocked.", NULL},
    [FOUND_TERMINATED] =
        {CAUSE_NONE, "The job was terminated, and no rank had noticed a failure or waited long.",
         "The launcher's output tells whether a rank ended first. Look for a limit in the "
         "scheduler's log, and for the OOM killer in `dmesg`."},
    [FOUND_FIRST_EXIT] =
        {CAUSE_NONE,
         "The records cannot tell a crash from a termination of the whole job: rank $first ended "
         "first on its host$status.",
         "The launcher's output tells which it was. Look for a limit in the scheduler's log, and "
         "for the OOM killer in `dmesg`."},
    [FOUND_COMMON_EXIT] = {CAUSE_NONE, "All ranks ended alike$status$exception.",
                           "See their output. They may have handled SIGTERM or Ctrl-C."},
    [FOUND_DEATH] = {CAUSE_DIED, "$who died$last$reason$waiters.", if_killed},
    [FOUND_SIGNAL] = {CAUSE_DIED, "$who died$last: it was killed by signal $number.", if_killed},
    [FOUND_EXIT_CODE] = {CAUSE_DIED, "$who died$last: it exited with code $number.", NULL},
    [FOUND_EXCEPTION] = {CAUSE_DIED, "$who died$last: it ended with $text.", NULL},
    [FOUND_SLOW_EXIT] = {CAUSE_DIED, "$who died$last: it ended with $text.",
                         "See its output. The others timed out while it was exiting: look for a "
                         "thread or an exit handler that delays its exit."},
    [FOUND_UNREACHABLE] =
        {CAUSE_UNREACHABLE, "$who $is unreachable$waiters.",
         "Check that $host is up, and the network and firewalls on the way to it."},
    [FOUND_STOPPED] = {CAUSE_STOPPED, "$who $is stopped$waiters.", NULL},
    [FOUND_LATE] = {CAUSE_LATE, "$who $is late$waiters.", NULL},
    [FOUND_TIMEOUT] = {CAUSE_LATE,
                       "$who was late: rank $rank0 waited for it in $call0 until the timeout.",
                       NULL},
    [FOUND_NOT_JOINED] =
        {CAUSE_LATE,
         "$who $is late: rank $rank0 <has |>waited $time for [it|them] to join $text of $number "
         "ranks.",
         "Check that [it was|they were] started, and what runs before that call."},
    [FOUND_NOT_HEARD] =
        {CAUSE_OTHER,
         "Rank $rank0 <has |>waited $time in $text, and <has|had> not heard from rank "
         "$rank1$problem.",
         "That rank may not have got there, it may have been given another rank, or a firewall may "
         "block the port. Run `hocket why` on its host too."},
    [FOUND_NOT_CONNECTED] =
        {CAUSE_OTHER, "Rank $rank0 <has |>tried for $time to connect to $dialed$problem.",
         "Check that rank 0 has started, that all ranks were given the same address and port, and "
         "that no firewall blocks the port."},
    [FOUND_START_ERROR] = {CAUSE_OTHER, "The job <cannot|could not> start: $text.", NULL},
    [FOUND_BLOCKED_PAIR] = {CAUSE_OTHER, "The job <cannot|could not> continue: $text.", NULL},
    [FOUND_PORTS] = {CAUSE_OTHER, "$who <use|used> different ports: $addresses.",
                     "If they belong to one job, give them the same MASTER_PORT or init_method."},
    [FOUND_DUPLICATE] = {CAUSE_OTHER, "$who $is a duplicate of rank $first.",
                         "Give each process its own rank, and each job its own address. Under "
                         "torchrun, check --node-rank."},
    [FOUND_DIFFERENT] = {CAUSE_DIFFERENT_CALL,
                         "$who made a different call: $call1 instead of $call0.", NULL},
    [FOUND_DISAGREEMENT] =
        {CAUSE_DIFFERENT_CALL,
         "$who made different calls: rank $rank0 called $call0, and rank $rank1 $call1.",
         "Neither call has a majority, so either may be the wrong one. Look for a condition, a "
         "shape, a logged metric or a number of batches that differs between ranks."},
    [FOUND_UNKNOWN_DIFFERENCE] = {CAUSE_DIFFERENT_CALL, "$who made different calls in $call0.",
                                  NULL},
    [FOUND_TAGS] = {CAUSE_DIFFERENT_CALL,
                    "$who made different calls: rank $rank0 waits in $call0, and rank $rank1 in "
                    "$call1, with another tag.",
                    "Give the send and the receive the same tag."},
    [FOUND_SKIPPED] =
        {CAUSE_MISSING_CALL,
         "$who [is|are] missing a call: [it|they] skipped $call0 and went on to $call1.", NULL},
    [FOUND_EXIT] = {CAUSE_MISSING_CALL, "$who exited with a missing call$waiters.", NULL},
    [FOUND_EXIT_PENDING] = {CAUSE_MISSING_CALL,
                            "$who is missing a call: it exited with $call0 pending.", NULL},
    [FOUND_LEFT] =
        {CAUSE_MISSING_CALL,
         "$who [is|are] missing a call: [it|they] $text while rank $rank0 was still in $call0.",
         NULL},
    [FOUND_NO_SENDER] = {CAUSE_MISSING_CALL,
                         "$who may be missing a call: rank $rank0 <waits|waited> in $call0, and "
                         "each other rank <waits too or has|waited too or had> left.",
                         "Look for a task that gets no reply, or for a receive too many."},
    [FOUND_EXTRA] = {CAUSE_DIFFERENT_CALL,
                     "$who made a different call: $call0, when all other ranks had finished.",
                     NULL},
    [FOUND_EXTRA_OR_MISSING] =
        {CAUSE_MISSING_CALL,
         "$who have an extra or a missing call: rank $rank0 $made, and rank $rank1 $text.",
         "Either may be wrong. Look for a condition or a number of batches that differs between "
         "ranks. To run a DDP model on one rank alone, call model.module."},
    [FOUND_CYCLE] = {CAUSE_WAIT_CYCLE, "$who [is|are] in a wait cycle$cycle.",
                     "Reorder these calls so that each meets its counterpart, or issue all of them "
                     "before waiting for any."},
    [FOUND_HELD_BACK] =
        {CAUSE_WAIT_CYCLE,
         "$who $is in a wait cycle: it <has |>waited $time in $call0, and one of its "
         "own calls <holds|held> back another.",
         NULL},
    [FOUND_NETWORK] = {CAUSE_NETWORK, "", NULL},
    [FOUND_UNEXPLAINED] = {CAUSE_OTHER,
                           "There is too little data for a verdict: $call0 <waits|waited> for rank "
                           "$rank1, which may have been held up itself.",
                           NULL},
    [FOUND_ERROR] = {CAUSE_OTHER, "$who $error.", NULL},
    [FOUND_UNCLEAN_EXIT] = {CAUSE_OTHER,
                            "$who exited with a call pending, or after an earlier failure.", NULL},
};

const char *cause_name(cause_kind kind)
{
    static const char *const names[] = {"none",    "died",           "stopped",      "unreachable",
                                        "late",    "different_call", "missing_call", "wait_cycle",
                                        "network", "other"};
    return names[kind];
}

void cause_say(char *text, const char *format, ...)
{
    const size_t n = strlen(text);
    va_list args;
    va_start(args, format);
    vsnprintf(text + n, CAUSE_TEXT - n, format, args);
    va_end(args);
}

const char *cause_duration(double seconds, char out[24])
{
    static const struct {
        double from, unit;
        const char *name;
    } units[] = {{172800, 86400, "d"}, {7200, 3600, "h"},  {120, 60, "min"},
                 {1, 1, "s"},          {1e-3, 1e-3, "ms"}, {0, 1e-6, "us"}};
    size_t i = 0;
    while (seconds < units[i].from && units[i].from > 0)
        i++;
    const double value = seconds / units[i].unit;
    snprintf(out, 24, "%.*f %s", value < 9.95, value, units[i].name);
    return out;
}

size_t cause_say_ranks(char *text, const flight_job *job, const bool *selected, bool with_host)
{
    const flight_rank *first = NULL;
    size_t n = 0, ranges = 0;
    bool one_host = true;
    for (size_t i = 0; i < job->n; i++) {
        if (!selected[i]) continue;
        if (!n++) first = &job->ranks[i];
        one_host &= flight_same_host(first, &job->ranks[i]);
    }
    cause_say(text, "%s%s", *text ? "rank" : "Rank", n == 1 ? "" : "s");
    for (size_t i = 0; i < job->n && ranges <= NAMED_RANGES; i++) {
        if (!selected[i]) continue;
        const uint32_t from = job->ranks[i].rank;
        while (i + 1 < job->n && selected[i + 1] &&
               job->ranks[i + 1].rank <= job->ranks[i].rank + 1)
            i++;
        if (ranges++ == NAMED_RANGES)
            cause_say(text, " and others (%zu in all)", n);
        else if (job->ranks[i].rank > from)
            cause_say(text, "%s %u-%u", ranges > 1 ? "," : "", from, job->ranks[i].rank);
        else
            cause_say(text, "%s %u", ranges > 1 ? "," : "", from);
    }
    if (n && one_host && with_host && first->pid)
        cause_say(text, n == 1 ? " (host %s, pid %d)" : " (host %s)", first->host, first->pid);
    return n;
}

static void say_call(const cause *c, char *text, const char *before, const flight_rank *caller,
                     const hk_flight_call *call)
{
    char name[HK_TOOL_TEXT] = "a call";
    if (call->comm) flight_call_text(c->job, caller, call, name);
    cause_say(text, "%s%s", before, name);
}

/* Returns the first culprit, or else the rank that is named, or any. */
static const flight_rank *subject(const cause *c)
{
    const bool *first = memchr(c->is_culprit, true, c->job->n);
    return first ? &c->job->ranks[first - c->is_culprit] : c->first ? c->first : c->job->ranks;
}

static void say_cycle(const cause *c, char *text)
{
    bool across = false;
    for (int k = 0; k < c->number && k < CAUSE_HOPS; k++)
        across |= c->calls[k].comm != c->calls[0].comm;
    cause_say(text, "%s: rank %u", across ? " across communicators" : "", c->ranks[0]);
    for (int k = 0; k < c->number && k < CAUSE_HOPS; k++) {
        say_call(c, text, k ? ", which waits in " : " waits in ", NULL, &c->calls[k]);
        cause_say(text, " for rank %u", c->ranks[k + 1]);
    }
    if (c->number > CAUSE_HOPS) cause_say(text, ", and so on");
}

/* Says `c->text`. If "..." replaces the middle of an exception, its rank has more of the message.
 */
static void say_text(const cause *c, char *text)
{
    const char *whole = subject(c)->record ? subject(c)->record->history.message : "", *cut = NULL;
    for (const char *at = c->text; (at = strstr(at, "...")); at++)
        if (at > c->text && strncmp(c->text, whole, (size_t)(at - c->text)) == 0) cut = at;
    if (!cut) return cause_say(text, "%s", c->text);
    const char *rest = cut + strlen("..."), *end = whole + strlen(whole);
    size_t shared = MIN(strlen(rest), strlen(whole));
    while (strncmp(end - shared, rest, shared) != 0)
        shared--;
    cause_say(text, "%s%s", whole, rest + shared);
}

static void say_address(char *text, const flight_rank *r)
{
    const hk_flight_bootstrap *b = &r->record->history.bootstrap;
    const bool listens = !r->rank && *b->listens;
    cause_say(text, "rank %u %s %s", r->rank, listens ? "listens on" : "dials",
              listens ? b->listens : b->dials);
}

static void expand(const cause *, char *text, const char *pattern);

static void say_fact(const cause *c, char *text, const char *name)
{
#define IS(fact) (strncmp(name, fact, strlen(fact)) == 0)
    const hk_flight_call *last = flight_rank_last_call(subject(c));
    if (IS("who")) cause_say_ranks(text, c->job, c->is_culprit, true);
    if (IS("is")) expand(c, text, "<[is|are]|[was|were]>");
    if (IS("host")) cause_say(text, "%s", subject(c)->host);
    if (IS("pid")) cause_say(text, "%d", subject(c)->pid);
    if (IS("rank")) cause_say(text, "%u", c->ranks[name[4] - '0']);
    if (IS("call")) say_call(c, text, "", NULL, &c->calls[name[4] - '0']);
    if (IS("made")) expand(c, text, c->calls->comm ? "called $call0" : "made another call");
    if (IS("time")) cause_say(text, "%s", cause_duration((double)c->ns / 1e9, (char[24]){0}));
    if (IS("number")) cause_say(text, "%d", c->number);
    if (IS("first"))
        cause_say(text, "%u (host %s, pid %d)", c->first->rank, c->first->host, c->first->pid);
    if (IS("status") && c->number > 0) cause_say(text, ", by signal %d", c->number);
    if (IS("status") && c->number < 0)
        cause_say(text, ", with exit code %d", flight_end_code(c->number));
    if (IS("exception") && *c->text) expand(c, text, ", after $text");
    if (IS("trigger") && *c->text) /* without who has noticed it */
        cause_say(text, ": %.*s%s", (int)strcspn(c->text, ";"), c->text,
                  strstr(c->text, "aborted") == c->text ? ", as on SIGTERM" : "");
    if (IS("text")) say_text(c, text);
    if (IS("reason") && strstr(c->text, "died") == c->text)
        cause_say(text, "%s", c->text + strlen("died"));
    else if (IS("reason") && *c->text)
        cause_say(text, ": it %s", c->text);
    if (IS("last") && last) say_call(c, text, last->status ? " in " : " after ", subject(c), last);
    if (IS("place")) {
        const rank_place place = lines_place(c->job, subject(c));
        expand(c, text, "It <is|was> ");
        cause_say(text, "%s%sat %s.", place.activity, *place.activity ? " " : "", place.line);
    }
    if (IS("dialed")) cause_say(text, "%s", c->first->record->history.bootstrap.dials);
    if (IS("problem") && *c->first->record->history.bootstrap.error)
        cause_say(text, ". Its last error: %s", c->first->record->history.bootstrap.error);
    if (IS("addresses")) {
        say_address(text, subject(c));
        cause_say(text, ", and ");
        say_address(text, c->first);
    }
    if (IS("cycle")) say_cycle(c, text);
    if (IS("error"))
        cause_say(text, "%s (%s)",
                  c->number == HK_ABORTED   ? "aborted its communicator"
                  : c->number == HK_CORRUPT ? "sent invalid data"
                                            : "failed",
                  hk_status_name((hk_status)c->number));
    if (!IS("waiters") || !c->ns) return;
    cause_say(text, ": ");
    expand(c, text,
           cause_say_ranks(text, c->job, c->is_waiter, false) == 1 ? "< has|>" : "< have|>");
    expand(c, text, " waited $time for [it|them] in $call0");
}

static void expand(const cause *c, char *text, const char *pattern)
{
    const bool plural = cause_say_ranks((char[CAUSE_TEXT]){0}, c->job, c->is_culprit, false) > 1;
    const bool past = !c->job->running || c->failure;
    unsigned hidden = 0; /* a bit per open bracket, set in the alternative that does not apply */
    for (const char *at = pattern; *at; at++) {
        if (*at == '[' || *at == '<') hidden = 2 * hidden + (*at == '[' ? plural : past);
        if (*at == '|') hidden ^= 1;
        if (*at == ']' || *at == '>') hidden >>= 1;
        if (!hidden && !strchr("[<|>]$", *at)) cause_say(text, "%c", *at);
        if (hidden || *at != '$') continue;
        say_fact(c, text, at + 1);
        at += strspn(at + 1, "abcdefghijklmnopqrstuvwxyz01");
    }
}

/* Returns the pattern of the advice. */
static const char *advice_of(const cause *c, const flight_rank *r)
{
    const bool runs = c->job->running && flight_rank_lives(r);
    const bool crashed = c->finding == FOUND_SIGNAL && c->number != SIGKILL;
    if (c->finding == FOUND_CYCLE && HK_FLIGHT_IS_HANDSHAKE(c->calls[0].signature.tag))
        return "See the rules for threads and several meshes in docs/guides/jax.md.";
    if (c->finding == FOUND_COMMON_EXIT && r->record->exception == HK_FLIGHT_OWN_ERROR)
        return "See their output.";
    if (c->finding == FOUND_NOT_HEARD && *c->first->record->history.bootstrap.error)
        return "docs/troubleshooting/startup.md has the remedy for that error.";
    if (c->finding == FOUND_NOT_CONNECTED && !c->job->ranks->rank && c->job->ranks->record)
        return "Check that all ranks were given the same address and port, and that no firewall "
               "blocks the port.";
    if (c->finding == FOUND_UNREACHABLE && c->failure && strstr(c->failure->text, "process lives"))
        return "Look for a firewall, NAT or proxy that ends connections.";
    if (findings[c->finding].advice && !crashed) return findings[c->finding].advice;
    if (c->kind == CAUSE_DIED) return "See its output.";
    if (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL) return if_differs;
    if (c->kind == CAUSE_STOPPED && !memchr(c->is_culprit, false, c->job->n))
        return "The whole job is suspended: resume it with `fg`, or the scheduler.";
    if (c->kind == CAUSE_STOPPED && runs)
        return "A signal or a debugger has stopped it: `kill -CONT $pid` on $host resumes it.";
    if (c->kind != CAUSE_LATE) return "";
    for (uint32_t k = 0; r->record && k < r->record->ncomms; k++)
        if (flight_is_behind(r, &r->record->comms[k]))
            return "It <has |>made the call, but its stream <has|had> not reached it: look for a "
                   "slow "
                   "or hanging kernel.";
    if (flight_rank_waits_for_gpu(r))
        return "Its call waits for its GPU: look for a slow or hanging kernel.";
    const rank_place place = lines_place(c->job, r);
    if (place.is_sampled && !place.holds_gil) return "$place";
    if (*place.activity)
        return runs ? "Native code holds its GIL, so hocket cannot take its stack: try `py-spy "
                      "dump --pid $pid` on $host."
                    : "Native code held its GIL, so hocket could not take its stack.";
    if (!runs)
        return "Look at what the program does before the call that the others are in, such as "
               "loading data or saving a checkpoint.";
    return strncmp(c->job->header->program, "python", 6)
               ? "To see where it is, run `gdb -batch -ex bt -p $pid` on $host."
               : "To see where it is, run `py-spy dump --pid $pid` on $host.";
}

/* On a busy host, mp.spawn can end the survivors of a crash before any has recorded it. */
static void say_last_to_call(cause *c)
{
    const flight_rank *behind = NULL;
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        const hk_flight_call *call = flight_rank_last_call(r);
        if (!call || !r->record->history.is_spawned) return;
        if (call->status == HK_FLIGHT_PENDING) continue;
        if (behind) return;
        behind = r;
    }
    if (behind && c->job->n > 1)
        cause_say(c->advice, "Only rank %u (host %s, pid %d) was not in a call. ", behind->rank,
                  behind->host, behind->pid);
}

/* The records cannot tell a listener from a thread that waits in vain. */
static void say_side_wait(cause *c)
{
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            const uint64_t ns = flight_waited_ns(r, wait);
            if (!wait->side || ns < CAUSE_HANG_NS) continue;
            cause_say(c->advice, "A thread of rank %u has waited %s", r->rank,
                      cause_duration((double)ns / 1e9, (char[24]){0}));
            const flight_rank *peer = cause_waits_for(c->job, r, wait);
            if (peer) cause_say(c->advice, " for rank %u", peer->rank);
            say_call(c, c->advice, " in ", r, &wait->call);
            return cause_say(c->advice, ", which is normal if it listens for commands. ");
        }
}

static void advise(cause *c, const flight_rank *r)
{
    const hk_flight_call *call = c->kind == CAUSE_LATE ? flight_rank_last_call(r) : NULL;
    char name[HK_TOOL_TEXT];
    cause_say_hold(c);
    if (call && !flight_is_internal(r, call))
        cause_say(c->advice, "The last call of rank %u was %s. ", r->rank,
                  flight_call_text(c->job, r, call, name));
    if (c->finding == FOUND_CYCLE && c->expected) {
        const hk_flight_call next = {.comm = c->expected->comm,
                                     .signature = c->expected->signature};
        cause_say(c->advice,
                  "Rank %u has left the order of its earlier calls, in which %s came next. ",
                  c->ranks[0], flight_call_text(c->job, NULL, &next, name));
    }
    if (c->finding == FOUND_CYCLE && c->instead && *c->instead->line)
        cause_say(c->advice, "It did so at %s. ", c->instead->line);
    if (c->finding == FOUND_NO_SENDER) cause_say_senders(c);
    if (c->finding == FOUND_TERMINATED) say_last_to_call(c);
    double lead;
    const flight_rank *slowest = flight_job_straggler(c->job, &lead);
    if (c->finding == FOUND_NOTHING && slowest)
        cause_say(c->advice,
                  "Rank %u (host %s, pid %d) is a straggler: the others wait for it %.0f %% of the "
                  "time. ",
                  slowest->rank, slowest->host, slowest->pid, 100 * lead);
    if (c->finding == FOUND_NOTHING || c->finding == FOUND_IDLE) say_side_wait(c);
    expand(c, c->advice, advice_of(c, r));
    for (const flight_rank *peer = c->job->ranks; peer < c->job->ranks + c->job->n; peer++)
        if (c->finding == FOUND_UNEXPLAINED && peer->rank == c->ranks[1] && !peer->record &&
            !*c->advice)
            cause_say(c->advice, "Run `hocket why` on %s, the host of rank %u.", peer->host,
                      peer->rank);
    if (c->rewound && !c->was_killed && (!c->failure || c->failure->status != HK_TIMEOUT))
        cause_say(c->advice, "%sThe job was %s.", *c->advice ? " " : "",
                  c->interrupt_ns ? "interrupted in that state"
                                  : "ended during that wait, or soon after it");
    if (c->failure && c->failure->status == HK_TIMEOUT &&
        (c->finding == FOUND_LATE || c->finding == FOUND_STOPPED))
        cause_say(c->advice, "%sThe wait ended in a timeout.", *c->advice ? " " : "");
    if (c->was_killed && c->kind > CAUSE_DIED && *c->advice)
        cause_say(c->advice,
                  " The job was killed in that state. If its launcher says that one rank died "
                  "first, that is why it ended.");
}

static void say_quorum(cause *c, const hk_flight_header *h)
{
    if (c->kind == CAUSE_NONE) {
        c->kind = CAUSE_OTHER;
        *c->sentence = 0;
    }
    cause_say(c->sentence, "%sRank %u has no quorum: ", *c->sentence ? " " : "", h->rank);
    if (h->no_quorum == HK_FLIGHT_MINORITY)
        cause_say(
            c->sentence,
            "hk_comm_shrink reached only %u of %u ranks, and needs more than half, or half with "
            "rank 0.",
            h->quorum_reached, h->quorum_of);
    else if (h->no_quorum == HK_FLIGHT_STATELESS)
        cause_say(c->sentence, "only new ranks are left, and none has the state.");
    else
        cause_say(c->sentence, "other ranks have excluded it.");
    cause_say(c->advice, "%sUnless other ranks have continued, restart from a checkpoint.",
              *c->advice ? " " : "");
}

static void say_network(cause *c)
{
    const bool is_cause = c->kind == CAUSE_NETWORK || c->kind == CAUSE_UNREACHABLE;
    char *text = is_cause ? c->sentence : c->advice;
    if (is_cause) *c->advice = 0;
    cause_say(text, "%s%s.", *text ? " " : "", c->network.summary);
    if (c->finding == FOUND_NOTHING) return; /* a straggler costs more */
    cause_say(c->advice, "%s%s.", *c->advice ? " " : "", c->network.remedy);
    if (is_cause && c->interrupt_ns) cause_say(c->sentence, " Then the job was interrupted.");
}

static const char *missing_records_text(const flight_job *job)
{
    if (job->lacks_libcrypto && hki_crypto_refuses())
        return "this command cannot ask other hosts in FIPS mode: give it the ranks' OPENSSL_CONF "
               "and HOCKET_LIBCRYPTO";
    if (job->lacks_libcrypto)
        return "this command cannot ask other hosts without libcrypto: install OpenSSL, or set "
               "HOCKET_LIBCRYPTO to the ranks' copy";
    return job->running ? "the others have not started, do not answer, or have exited"
                        : "the others ran on other hosts, never joined, or exited cleanly";
}

static void note_gaps(cause *c)
{
    const flight_job *job = c->job;
    bool *truncated = tool_alloc(job->n), any = false, omitted = false;
    size_t records = 0;
    for (flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        size_t ranks = 0; /* a process may have several */
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++)
            ranks += r->record->comms[k].status.uid == r->record->header.job;
        records += ranks ? ranks : r->record != NULL;
        any |= truncated[r - job->ranks] = r->record && r->record->truncated;
        omitted |= r->record && r->record->header.omitted_comms;
    }
    if (records < job->size)
        cause_say(c->partial, "there are records of only %zu of %u ranks (%s)", records, job->size,
                  missing_records_text(job));
    if (any) {
        cause_say(c->partial, "%sthe record is truncated or damaged for ", *c->partial ? "; " : "");
        cause_say_ranks(c->partial, job, truncated, false);
    }
    if (omitted)
        cause_say(c->partial, "%sa record holds only %d communicators", *c->partial ? "; " : "",
                  HK_FLIGHT_COMMS);
    /* A verdict has its evidence, and the advice for a start-up points to the other hosts. */
    const bool lacks_verdict = c->kind == CAUSE_NONE && c->finding != FOUND_STARTING;
    c->is_partial = any || omitted || (*c->partial && (lacks_verdict || job->lacks_libcrypto));
    free(truncated);
}

void cause_describe(cause *c)
{
    c->kind = findings[c->finding].kind;
    expand(c, c->sentence, findings[c->finding].sentence);
    if (c->finding != FOUND_NETWORK) advise(c, subject(c));
    if (c->network.fault) say_network(c);
    if (c->no_quorum) say_quorum(c, c->no_quorum);
    if (!c->job->is_finished) note_gaps(c);
}

void cause_add_earlier(cause *c, const cause *hang)
{
    cause_say(c->advice, " The job was held up before that. ");
    char sentence[CAUSE_TEXT] = "";
    expand(hang, sentence, findings[hang->finding].sentence);
    if (hang->finding == FOUND_LATE && lines_place(hang->job, subject(hang)).is_sampled)
        expand(hang, sentence, " $place");
    cause_say(c->advice, "%s", sentence);
}
