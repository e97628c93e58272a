/* SPDX-License-Identifier: Apache-2.0
 * Words the result of the analysis. */
#include "why/cause.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#define NAMED_RANGES 8

const char *cause_name(cause_kind kind)
{
    static const char *const names[] = {"none",         "died",       "stopped",
                                        "unreachable",  "late",       "different_call",
                                        "missing_call", "wait_cycle", "other"};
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

void cause_say_rank(char *text, const flight_rank *r)
{
    cause_say(text, "%s %u (host %s, pid %d)", *text ? "rank" : "Rank", r->rank, r->host, r->pid);
}

size_t cause_say_ranks(char *text, const flight_job *job, const bool *selected, bool with_host)
{
    const flight_rank *first = NULL;
    size_t n = 0, ranges = 0;
    bool one_host = true;
    for (size_t i = 0; i < job->n; i++) {
        if (!selected[i]) continue;
        if (!n++) first = &job->ranks[i];
        one_host &= strcmp(first->host, job->ranks[i].host) == 0;
    }
    if (n == 1 && with_host) {
        cause_say_rank(text, first);
        return n;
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
    if (n && one_host && with_host) cause_say(text, " (host %s)", first->host);
    return n;
}

void cause_begin(cause *c, cause_kind kind, const char *singular, const char *plural)
{
    c->kind = kind;
    const size_t n = cause_say_ranks(c->sentence, c->job, c->is_culprit, true);
    cause_say(c->sentence, " %s", n == 1 ? singular : plural);
}

static void advise_late(cause *c, const flight_rank *r)
{
    const hk_flight_call *last = flight_rank_last_call(r);
    char text[HK_TOOL_TEXT];
    if (last)
        cause_say(c->advice, "The last call of rank %u was %s. ", r->rank,
                  flight_call_text(c->job, last->comm, &last->signature, last->seq, text));
    if (flight_rank_waits_for_gpu(r))
        cause_say(c->advice, "Its call waits for its GPU: look for a slow or hanging kernel.");
    else if (!c->job->running || !flight_rank_lives(r))
        cause_say(c->advice,
                  "Look at what the program does before the call that the others are in, "
                  "such as loading data or saving a checkpoint.");
    else
        cause_say(c->advice, "To see where it is, run `%s %d` on %s.",
                  strncmp(c->job->header->program, "python", 6) ? "gdb -batch -ex bt -p"
                                                                : "py-spy dump --pid",
                  r->pid, r->host);
}

void cause_advise(cause *c)
{
    size_t i = 0;
    while (i < c->job->n && !c->is_culprit[i])
        i++;
    if (*c->advice || i == c->job->n) return;
    const flight_rank *r = &c->job->ranks[i];
    if (c->kind == CAUSE_DIED && strstr(c->sentence, ": it ") && !strstr(c->sentence, "signal 9") &&
        !strstr(c->sentence, "firewall"))
        cause_say(c->advice, "See its output.");
    else if (c->kind == CAUSE_DIED)
        cause_say(c->advice,
                  "See its output. If it was killed, look for the OOM killer in `dmesg` "
                  "on %s, and for a limit in the scheduler's log.",
                  r->host);
    if (c->kind == CAUSE_STOPPED && !memchr(c->is_culprit, false, c->job->n))
        cause_say(c->advice, "The whole job is suspended: resume it with `fg`, or the scheduler.");
    else if (c->kind == CAUSE_STOPPED && flight_rank_lives(r) && c->job->running)
        cause_say(c->advice,
                  "A signal or a debugger has stopped it: `kill -CONT %d` on %s resumes "
                  "it.",
                  r->pid, r->host);
    if (c->kind == CAUSE_UNREACHABLE)
        cause_say(c->advice, "Check that %s is up, and the network and firewalls on the way to it.",
                  r->host);
    if (c->kind == CAUSE_LATE) advise_late(c, r);
    if (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL)
        cause_say(c->advice, "Look for a condition, a shape or a number of batches that differs "
                             "between ranks.");
    if (c->kind == CAUSE_WAIT_CYCLE)
        cause_say(c->advice, "Reorder these calls so that each meets its counterpart, or issue all "
                             "of them before waiting for any.");
}
