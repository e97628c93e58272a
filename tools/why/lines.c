/* SPDX-License-Identifier: Apache-2.0 */
#include "why/lines.h"

#include "common/output.h"

#include <stdlib.h>
#include <string.h>

#define GIL_NS 1500000000U /* without a turn of the monitor thread */
#define SHOWN_PLACES 8
#define SHOWN_STACKS 2

/* Returns until when the rank is known to have run, on its clock. */
static uint64_t running_until_ns(const flight_job *job, const flight_rank *r)
{
    uint64_t ns = r->record->now_ns;
    for (const flight_rank *peer = job->ranks; peer < job->ranks + job->n; peer++) {
        const hk_flight_comm *wait = flight_rank_lives(r) ? NULL : flight_rank_wait(peer);
        if (wait && wait->peer.token == r->token && wait->checked_ns > ns &&
            !r->record->header.copied_unix_ns &&
            peer->record->header.machine == r->record->header.machine)
            ns = wait->checked_ns;
    }
    return ns;
}

static bool holds_gil(const flight_job *job, const flight_rank *r)
{
    const uint64_t ns = r->record->context.monitored_ns;
    return ns && r->state != HK_FLIGHT_STOPPED && r->state != HK_FLIGHT_UNREACHABLE &&
           running_until_ns(job, r) > ns + GIL_NS;
}

/* A rank may have finished its part of a mismatched call, and be in a later one. */
static const hk_flight_call *mismatched_call(const flight_rank *r, hk_flight_call *out)
{
    const hk_flight_failure *f = flight_rank_failure(r);
    if (!f ||
        (f->status != HK_MISMATCH && (f->status != HK_PEER_LEFT || f->reporter.token != r->token)))
        return NULL;
    if (flight_op(&f->call).collective) return flight_rank_collective(r, f->comm, f->seq);
    const bool is_culprit = f->culprit.token == r->token;
    *out = (hk_flight_call){is_culprit ? f->their_seq : f->seq, f->comm,
                            .signature = is_culprit ? f->theirs : f->call};
    return is_culprit || f->reporter.token == r->token ? out : NULL;
}

rank_place lines_place(const flight_job *job, const flight_rank *r)
{
    rank_place place = {"", "", "", false, false};
    if (!r->record) return place;
    const hk_flight_context *c = &r->record->context;
    const hk_flight_comm *wait = flight_rank_wait(r);
    const hk_flight_call *last = flight_rank_last_call(r),
                         *call = mismatched_call(r, &(hk_flight_call){0});
    const uint64_t later = last ? r->record->ncalls - 1 - (uint64_t)(last - r->record->calls) : 0;
    const bool is_current = *c->line && c->stack_calls >= r->record->header.now.calls - later;
    if (!call && wait && wait->awaited) call = &wait->call;
    if (!call && !is_current && last && last->status != HK_OK) call = last;
    const hk_flight_site *site = call || last ? hk_tool_flight_site(r->record, call ? call : last)
                                              : NULL;
    if (is_current) place = (rank_place){c->line, call ? "" : c->activity, c->stack, false, false};
    if (site && *site->line && (call || !is_current)) place.line = site->line;
    place.is_call = call != NULL;
    place.is_past = !call && !is_current;
    if (!call && holds_gil(job, r)) place.activity = "holding the GIL";
    return place;
}

static bool same_place(rank_place a, rank_place b)
{
    return a.is_call == b.is_call && a.is_past == b.is_past && strcmp(a.line, b.line) == 0 &&
           strcmp(a.activity, b.activity) == 0;
}

/* Prints the ranks that are where rank `first` is, and clears their lines. */
static void print_place(const flight_job *job, rank_place *places, size_t first, FILE *to)
{
    const rank_place p = places[first];
    bool *selected = tool_alloc(job->n);
    for (size_t i = 0; i < job->n; i++)
        if ((selected[i] = same_place(p, places[i]))) places[i].line = "";
    char ranks[CAUSE_TEXT] = "  ";
    cause_say_ranks(ranks, job, selected, false);
    const char *relation = p.is_call                   ? "called at"
                           : p.is_past                 ? "after a call at"
                           : strstr(p.activity, "GIL") ? "after"
                                                       : "at";
    output_line(to, "%s: %s%s%s %s", ranks, p.activity, *p.activity ? " " : "", relation, p.line);
    free(selected);
}

static void print_stack(const flight_rank *r, const char *stack, FILE *to)
{
    fprintf(to, "\nLast stack of rank %u, innermost first:\n", r->rank);
    for (const char *at = stack; *at; at += *at == '\n') {
        const int n = (int)strcspn(at, "\n");
        output_line(to, "  %.*s", n, at);
        at += n;
    }
}

/* One extra collective pairs each later one with the wrong line, until their arguments differ.
 * Programs do call a rooted one from two lines on purpose. */
static void print_first_difference(const flight_job *job, const hk_flight_failure *f, FILE *to)
{
    const flight_rank *a = flight_job_find(job, f->reporter.token),
                      *b = flight_job_find(job, f->culprit.token);
    for (uint32_t i = 0; a && b && a->record && i < a->record->ncalls; i++) {
        const hk_flight_call *call = &a->record->calls[i];
        const hk_tool_op op = flight_op(&call->signature);
        if (call->comm != f->comm || call->seq >= f->seq || !op.collective || op.rooted) continue;
        const hk_flight_site *x = hk_tool_flight_site(a->record, call),
                             *y = hk_tool_flight_site(b->record, call);
        if (!x || !y || !*x->line || !*y->line || strcmp(x->line, y->line) == 0) continue;
        return output_line(to, "  Earlier, rank %u made %s #%llu at %s, but rank %u at %s.",
                           a->rank, op.name, (unsigned long long)call->seq, x->line, b->rank,
                           y->line);
    }
}

void lines_print(const cause *c, FILE *to)
{
    const flight_job *job = c->job;
    rank_place *places = tool_alloc(job->n * sizeof *places);
    for (size_t i = 0; i < job->n; i++)
        places[i] = lines_place(job, &job->ranks[i]);
    size_t shown = 0;
    for (int others = 0; others < 2; others++)
        for (size_t i = 0; i < job->n && shown < SHOWN_PLACES; i++) {
            if (!*places[i].line || !(others || c->is_culprit[i])) continue;
            if (!shown++) fputs("\nIn the program:\n", to);
            print_place(job, places, i, to);
        }
    if (c->failure && (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL))
        print_first_difference(job, c->failure, to);
    const char *previous = "";
    const bool has_culprit = memchr(c->is_culprit, true, job->n);
    for (size_t i = shown = 0; i < job->n && shown < SHOWN_STACKS && c->finding; i++) {
        const char *stack = places[i].stack;
        if ((has_culprit && !c->is_culprit[i]) || !*stack || strcmp(stack, previous) == 0) continue;
        print_stack(&job->ranks[i], previous = stack, to);
        shown++;
    }
    free(places);
}
