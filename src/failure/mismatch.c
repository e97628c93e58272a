/* SPDX-License-Identifier: Apache-2.0
 * Finds the first call in which the ranks differ, and which ranks agree on it.
 *
 * Every rank publishes records of its last calls. A record has the rank's history, and with it the
 * history before that call. So a single record shows whether this very call is the first that
 * differs. */
#include "failure/failure.h"

#include "task/watch.h"

#include <string.h>

bool hki_rank_entered(hki_tasks *tasks, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    hki_board *b = hki_routes_board(tasks->routes, rank);
    const hki_watch *w = tasks->watch;
    if (!w) return b->ops->entered(b, rank, seq, r);
    const hki_watched_call *own = rank == tasks->routes->shape.rank ? hki_watched_call_at(w, seq)
                                                                    : NULL;
    if (w->gathered) {
        *r = w->gathered[rank];
    } else if (own) {
        *r = (hki_call_record){.seq = seq, .fingerprint = own->fingerprint};
        memcpy(r->body, &own->signature, sizeof own->signature);
    } else if (!b->ops->entered(b, rank, seq, r)) {
        return false;
    }
    hki_signature call;
    memcpy(&call, r->body, sizeof call);
    return r->seq == seq && call.algorithm != HK_FLIGHT_UNCOMPARED;
}

/* What is known of the call `seq` of a rank. */
typedef struct view {
    bool known;
    uint64_t history;   /* after this call, if known */
    hki_signature call; /* .op is HKI_UNKNOWN_OP if only the history is known */
} view;

/* This rank's own call, which may be older than its records. */
static const hk_request *unfinished(const hki_tasks *tasks, uint64_t seq)
{
    const hk_request *t = tasks->first;
    while (t && (t->kind != HKI_TASK_COLLECTIVE || t->finished || t->seq != seq))
        t = t->next;
    return t;
}

static view view_of(hki_tasks *tasks, uint32_t rank, uint64_t seq)
{
    hki_call_record r;
    view v = {.call.op = HKI_UNKNOWN_OP};
    const bool is_own = rank == tasks->routes->shape.rank && !tasks->watch;
    const hk_request *own = is_own ? unfinished(tasks, seq) : NULL;
    if (own) return (view){true, own->fingerprint, *own->signature};
    if (!seq || hki_rank_entered(tasks, rank, seq, &r)) {
        v.known = true;
        if (seq) {
            v.history = r.fingerprint;
            memcpy(&v.call, r.body, sizeof v.call);
        }
    } else if (hki_rank_entered(tasks, rank, seq + 1, &r)) {
        hki_signature next;
        memcpy(&next, r.body, sizeof next);
        v.known = true;
        v.history = hki_history_before(r.fingerprint,
                                       hki_signature_fingerprint(tasks->routes->shape.uid, &next));
    }
    return v;
}

/* The last call that both have entered, as far as this rank knows. */
static uint64_t last_of_both(hki_tasks *tasks, uint32_t rank)
{
    uint64_t entered = 0, finished;
    const bool known = rank != tasks->routes->shape.rank &&
                       hki_peer_calls(tasks->routes, rank, &entered, &finished);
    if (tasks->watch) { /* its newest calls may yet be refused, and peers send theirs unasked */
        const uint64_t own = atomic_load(&tasks->routes->bulletin->entered);
        return entered ? hki_min(own, entered) : own;
    }
    return known && entered ? hki_min(tasks->seq, entered) : tasks->seq;
}

/* Fingerprints are chained, so one comparison is enough: that of the latest call known of both. */
bool hki_mismatch_with(hki_tasks *tasks, uint32_t rank)
{
    const uint64_t last = last_of_both(tasks, rank),
                   oldest = last > HKI_KNOWN ? last - HKI_KNOWN : 0;
    for (uint64_t seq = last; seq > oldest; seq--) {
        const view theirs = view_of(tasks, rank, seq);
        if (!theirs.known) continue;
        const view mine = view_of(tasks, tasks->routes->shape.rank, seq);
        return mine.known && mine.history != theirs.history;
    }
    return false;
}

/* The first call that is known to differ between this rank and that one, or 0. *exact: they are
 * known to agree on all calls before it, or on all calls. */
static uint64_t first_difference(hki_tasks *tasks, uint32_t rank, bool *exact)
{
    uint64_t found = 0;
    *exact = false;
    const uint64_t last = last_of_both(tasks, rank);
    for (uint64_t seq = last;; seq--) {
        const view mine = view_of(tasks, tasks->routes->shape.rank, seq);
        if (!mine.known || (tasks->watch && last - seq > HKI_RECORDS)) return found;
        const view theirs = view_of(tasks, rank, seq);
        if (theirs.known && theirs.history == mine.history) {
            *exact = seq == (found ? found - 1 : last);
            return found;
        }
        if (theirs.known) found = seq;
    }
}

/* The history that more than half of the ranks have (Boyer and Moore's vote), or else that of the
 * first. Every rank that knows as much finds the same one. */
static uint64_t most_common(hki_tasks *tasks, uint64_t seq)
{
    const uint32_t ranks = tasks->routes->shape.ranks;
    uint64_t history = 0, first = 0;
    uint32_t votes = 0, known = 0, agree = 0;
    for (uint32_t r = 0; r < ranks; r++) {
        const view v = view_of(tasks, r, seq);
        if (!v.known) continue;
        if (!known++) first = v.history;
        if (!votes) history = v.history;
        votes = v.history == history ? votes + 1 : votes - 1;
    }
    for (uint32_t r = 0; r < ranks; r++) {
        const view v = view_of(tasks, r, seq);
        agree += v.known && v.history == history;
    }
    return 2 * agree > known ? history : first;
}

/* Ranks with the same history. */
typedef struct group {
    uint64_t history;
    uint32_t first, ranks;
    hki_signature call;
} group;

enum { GROUPS = HKI_SET_MORE + HKI_COUNT(((hki_failure_detail *)0)->more) };

static void join(group *g, uint32_t rank, const view *v)
{
    if (!g->ranks++) g->first = rank;
    if (g->ranks == 1 || g->call.op == HKI_UNKNOWN_OP) g->call = v->call;
}

/* Returns the index of the group with that history, or n. */
static uint32_t group_of(const group *found, uint32_t n, uint64_t history)
{
    uint32_t k = 0;
    while (k < n && found[k].history != history)
        k++;
    return k;
}

static void describe(hki_tasks *tasks, const group *found, uint32_t n, hki_failure_detail *c,
                     uint32_t *culprit)
{
    const bool left = hki_signature_leaves(&found[0].call);
    c->reporter = found[left].first;
    c->mine = found[left].call;
    *culprit = found[!left].first;
    c->theirs = found[!left].call;
    c->more_groups = n - (uint32_t)hki_min(n, HKI_SET_MORE);
    for (uint32_t k = 0; k < n; k++) {
        hki_rank_set members = {0};
        hki_rank_set_add(&members, found[k].first);
        for (uint32_t r = 0; r < tasks->routes->shape.ranks; r++) {
            const view v = view_of(tasks, r, c->seq);
            if (v.known && hki_min(group_of(found, n, v.history), GROUPS - 1) == k)
                hki_rank_set_add(&members, r);
        }
        if (k >= HKI_SET_MORE) c->more[k - HKI_SET_MORE] = found[k].call;
        hki_failure_put_set(c, k < HKI_SET_MORE ? k ^ left : k, &members);
    }
}

bool hki_mismatch_agrees(hki_tasks *tasks, uint32_t rank, uint64_t seq)
{
    const view mine = view_of(tasks, tasks->routes->shape.rank, seq),
               theirs = view_of(tasks, rank, seq);
    return mine.known && theirs.known && mine.history == theirs.history;
}

bool hki_mismatch_find(hki_tasks *tasks, hki_failure_detail *c, uint32_t *culprit)
{
    const hki_shape *shape = &tasks->routes->shape;
    uint64_t seq = 0;
    bool complete = true;
    c->their_seq = 0;
    for (uint32_t r = 0; r < shape->ranks; r++) {
        bool exact;
        const uint64_t at = first_difference(tasks, r, &exact);
        if (seq ? !at || at >= seq : !at && exact) continue;
        seq = at;
        complete = exact;
    }
    return (!seq || hki_mismatch_describe(tasks, seq, c, culprit)) && complete;
}

bool hki_mismatch_describe(hki_tasks *tasks, uint64_t seq, hki_failure_detail *c, uint32_t *culprit)
{
    const hki_shape *shape = &tasks->routes->shape;
    bool complete = true;
    group found[GROUPS] = {{.history = most_common(tasks, seq)}};
    uint32_t n = 1, others = 0;
    for (uint32_t r = 0; r < shape->ranks; r++) {
        const view v = view_of(tasks, r, seq);
        complete &= v.known;
        if (!v.known) continue;
        const uint32_t k = group_of(found, n, v.history);
        others += k == GROUPS;
        if (k == n && n < GROUPS) found[n++].history = v.history;
        join(&found[hki_min(k, GROUPS - 1)], r, &v);
    }
    for (uint32_t k = 0; k < n; k++)
        complete &= found[k].call.op != HKI_UNKNOWN_OP;
    if (others) found[GROUPS - 1].call = (hki_signature){.op = HKI_UNKNOWN_OP};
    c->seq = c->their_seq = seq;
    describe(tasks, found, n, c, culprit);
    return complete;
}
