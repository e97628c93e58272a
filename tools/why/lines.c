/* SPDX-License-Identifier: Apache-2.0 */
#include "why/lines.h"

#include "common/output.h"
#include "why/stacks.h"

#include <stdlib.h>
#include <string.h>

#define SHOWN_PLACES 8
#define SHOWN_STACKS 2
#define SHOWN_FRAMES 4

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
    if (hki_op_is_collective(f->call.op)) return flight_rank_collective(r, f->comm, f->seq);
    const bool is_culprit = f->culprit.token == r->token;
    *out = (hk_flight_call){is_culprit ? f->their_seq : f->seq, f->comm,
                            .signature = is_culprit ? f->theirs : f->call};
    return is_culprit || f->reporter.token == r->token ? out : NULL;
}

/* A call on a broken communicator fails before it is recorded. Only its site is. */
static const hk_flight_site *refused_site(const flight_rank *r)
{
    const hk_flight_failure *f = flight_rank_failure(r);
    const hk_flight_context *c = &r->record->context;
    if (!f || f->seq || f->reporter.token != r->token) return NULL;
    for (uint64_t age = 1; age <= c->nsites && age <= HK_FLIGHT_SITES; age++) {
        const hk_flight_site *site = &c->sites[(c->nsites - age) % HK_FLIGHT_SITES];
        if (site->comm != f->comm || site->first_call > f->calls) continue;
        /* One more turn of a loop adds no site. */
        const bool is_refused = site->first_call == f->calls || f->status == HK_PEER_LEFT;
        return is_refused && *site->line ? site : NULL;
    }
    return NULL;
}

rank_place lines_place(const flight_job *job, const flight_rank *r)
{
    rank_place place = {"", "", .stack = stack_of_site(NULL, NULL)};
    if (!r->record) return place;
    const hk_flight_site *refused = refused_site(r);
    if (refused)
        return (rank_place){refused->line, "", stack_of_site(r->record, refused), .is_call = true};
    const hk_flight_sample *s = flight_rank_sample(r);
    const hk_flight_comm *wait = flight_rank_wait(r);
    const hk_flight_call *last = flight_rank_last_call(r),
                         *call = mismatched_call(r, &(hk_flight_call){0});
    const uint64_t later = last ? r->record->ncalls - 1 - (uint64_t)(last - r->record->calls) : 0;
    const hk_flight_context *context = &r->record->context;
    /* Other threads may have made calls since the monitor thread's last turn. */
    const bool is_fresh = context->threads.worker && context->monitored_ns &&
                          s->last_ns + HK_FLIGHT_MONITOR_NS >= context->monitored_ns;
    const bool is_current = *s->line &&
                            (is_fresh || s->calls >= r->record->header.now.calls - later);
    if (!call && wait && wait->awaited) call = &wait->call;
    if (!call && !is_current && last && last->status != HK_OK) call = last;
    const hk_flight_site *site = call || last ? hki_flight_call_site(r->record, call ? call : last)
                                              : NULL;
    if (is_current)
        place = (rank_place){s->line, call ? "" : s->activity, &s->stack, .is_sampled = true};
    if (site && *site->line && (call || !is_current)) {
        const hk_flight_stack *stack = stack_of_site(r->record, site);
        place.line = site->line;
        if (stack->key) place.stack = stack;
    }
    place.is_call = call != NULL;
    place.is_past = !call && !is_current;
    place.holds_gil = !call && holds_gil(job, r);
    if (place.holds_gil) place.activity = "holding the GIL";
    return place;
}

static bool same_place(rank_place a, rank_place b)
{
    return a.is_call == b.is_call && a.is_past == b.is_past && strcmp(a.line, b.line) == 0 &&
           strcmp(a.activity, b.activity) == 0 && !stacks_differ(a.stack, b.stack);
}

/* Prints the ranks that are where rank `first` is, and clears their lines. `previous` is the
 * path that was printed last, which is not repeated. */
static void print_place(const flight_job *job, rank_place *places, size_t first,
                        common_frames common, char previous[CAUSE_TEXT], FILE *to)
{
    const rank_place p = places[first];
    bool *selected = tool_alloc(job->n);
    for (size_t i = 0; i < job->n; i++)
        if ((selected[i] = same_place(p, places[i]))) places[i].line = "";
    char ranks[CAUSE_TEXT] = "  ";
    cause_say_ranks(ranks, job, selected, false);
    const char *relation = p.is_call     ? "called at"
                           : p.is_past   ? "after a call at"
                           : p.holds_gil ? "after"
                                         : "at";
    output_line(to, "%s: %s%s%s %s", ranks, p.activity, *p.activity ? " " : "", relation, p.line);
    char path[CAUSE_TEXT];
    if (stack_path(p.stack, common, p.line, path) && strcmp(path, previous) != 0)
        output_line(to, "    via %s", path);
    memcpy(previous, path, sizeof path);
    free(selected);
}

/* One extra collective pairs each later one with the wrong line, until their arguments differ.
 * Returns the start of the last run of such calls. Programs do call a barrier or a rooted
 * collective from two lines on purpose, so those count only just before the failure. */
static const hk_flight_call *first_difference(const flight_rank *a, const flight_rank *b,
                                              const hk_flight_failure *f)
{
    const hk_flight_call *found = NULL;
    for (uint32_t i = a && a->record ? a->record->ncalls : 0; i-- > 0;) {
        const hk_flight_call *call = &a->record->calls[i];
        const hki_op op = call->signature.op;
        if (call->comm != f->comm || call->seq >= f->seq || !hki_op_is_collective(op)) continue;
        const bool counts = found || call->seq + 1 == f->seq ||
                            (!hki_op_rooted(op) && call->signature.count);
        if (counts && stacks_differ_in_call(a, b, call))
            found = call;
        else if (found)
            break;
    }
    return found;
}

static void print_first_difference(const flight_job *job, const hk_flight_failure *f, FILE *to)
{
    const flight_rank *ranks[] = {flight_job_find(job, f->reporter.token),
                                  flight_job_find(job, f->culprit.token)};
    const hk_flight_call *call = first_difference(ranks[0], ranks[1], f);
    if (!call) return;
    const hk_flight_site *sites[2];
    const hk_flight_stack *stacks[2];
    for (int i = 0; i < 2; i++) {
        sites[i] = hki_flight_call_site(ranks[i]->record, call);
        stacks[i] = stack_of_site(ranks[i]->record, sites[i]);
    }
    for (int i = 0; i < 2; i++) {
        char path[CAUSE_TEXT];
        const bool has_path = stack_path(stacks[i], stacks_common(stacks, 2), sites[i]->line, path);
        output_line(to, "  %s rank %u made %s #%llu at %s%s%s", i ? "but" : "Earlier,",
                    ranks[i]->rank, hki_op_name(call->signature.op), (unsigned long long)call->seq,
                    sites[i]->line, has_path ? ", via " : "", has_path ? path : "");
    }
}

/* Returns whether the advice has all that there is to say of where rank i is. */
static bool is_in_advice(const cause *c, const rank_place *places, size_t i, common_frames common)
{
    const rank_place p = places[i];
    for (size_t k = 0; k < c->job->n; k++)
        if (k != i && same_place(p, places[k])) return false;
    return c->is_culprit[i] && p.is_sampled && !p.is_call && strstr(c->advice, p.line) &&
           !stack_path(p.stack, common, p.line, (char[CAUSE_TEXT]){0});
}

void lines_print(const cause *c, bool all, FILE *to)
{
    const flight_job *job = c->job;
    rank_place *places = tool_alloc(job->n * sizeof *places);
    const hk_flight_stack **stacks = tool_alloc(job->n * sizeof(void *));
    for (size_t i = 0; i < job->n; i++) {
        places[i] = lines_place(job, &job->ranks[i]);
        stacks[i] = places[i].stack;
    }
    const common_frames common = stacks_common(stacks, job->n);
    size_t shown = 0;
    char path[CAUSE_TEXT] = "";
    for (int others = 0; others < 2; others++)
        for (size_t i = 0; i < job->n && shown < SHOWN_PLACES; i++) {
            if (!*places[i].line || !(others || c->is_culprit[i])) continue;
            if (!all && is_in_advice(c, places, i, common)) continue;
            if (!shown++) fputs("\nIn the program:\n", to);
            print_place(job, places, i, common, path, to);
        }
    if (c->failure && (c->kind == CAUSE_DIFFERENT_CALL || c->kind == CAUSE_MISSING_CALL))
        print_first_difference(job, c->failure, to);
    free(stacks);
    free(places);
}

/* The line of a rank is that of the user's code, which may not show what it waits for. */
static bool is_held_up_in_library(const cause *c, rank_place place)
{
    const bool is_held_up = c->kind == CAUSE_LATE || c->finding == FOUND_IDLE;
    return is_held_up && place.is_sampled && !place.is_call &&
           place.stack->files[0] != HK_FLIGHT_USER_FILE;
}

void lines_print_stacks(const cause *c, bool all, FILE *to)
{
    const flight_job *job = c->job;
    const char *previous = "";
    const bool has_culprit = memchr(c->is_culprit, true, job->n);
    for (size_t i = 0, shown = 0; i < job->n && shown < (all ? SHOWN_STACKS : 1) && c->finding;
         i++) {
        const rank_place place = lines_place(job, &job->ranks[i]);
        const char *stack = place.is_past ? "" : place.stack->frames;
        if ((has_culprit && !c->is_culprit[i]) || !*stack || strcmp(stack, previous) == 0) continue;
        if (!all && !is_held_up_in_library(c, place)) continue;
        previous = stack;
        fprintf(to, "\nStack of rank %u, innermost first:\n", job->ranks[i].rank);
        for (int frames = 0; *stack && (all || frames < SHOWN_FRAMES); frames++) {
            const int n = (int)strcspn(stack, "\n");
            output_line(to, "  %.*s", n, stack);
            stack += n + (stack[n] != 0);
        }
        shown++;
    }
}
