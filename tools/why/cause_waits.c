/* SPDX-License-Identifier: Apache-2.0
 *
 * Explains a hang by the wait-for graph of a job, across its communicators. It follows the edges
 * from every rank that has waited long. The cause is a rank at which they end, or else a cycle. */
#include "why/cause.h"

#include <stdlib.h>

#define BLOCKED_NS 250000000U /* a rank that has waited for less may be about to continue */
#define NAMED_HOPS 4

typedef enum wait_edge {
    EDGE_NONE,
    EDGE_TRANSFER, /* the peer has made the matching call */
    EDGE_ABSENT    /* it has not */
} wait_edge;

typedef struct wait_node {
    bool blocked, reached;
    cause_kind verdict; /* if the edges end here */
    size_t waiters;     /* ranks with an EDGE_ABSENT to it */
    enum { NEW, ON_PATH, DONE } mark;
    size_t next;                   /* on the path of the search for a cycle */
    const hk_flight_comm *next_in; /* the wait that leads there */
} wait_node;

typedef struct wait_graph {
    cause *cause;
    const flight_rank *ranks;
    size_t n;
    uint64_t least_ns;
    bool timed_out;
    wait_node *nodes;
} wait_graph;

static bool receives_from_any(const hk_flight_comm *wait)
{
    return !flight_op(&wait->call.signature).collective && wait->call.signature.peer < 0;
}

static bool has_matching_call(const flight_rank *peer, const hk_flight_comm *wait)
{
    const hk_flight_signature *mine = &wait->call.signature;
    for (uint32_t i = 0; peer->record && i < peer->record->ncalls; i++) {
        const hk_flight_call *call = &peer->record->calls[i];
        const hk_flight_signature *theirs = &call->signature;
        if (call->status == HK_FLIGHT_PENDING && call->comm == flight_comm_id(wait) &&
            !flight_op(theirs).collective && flight_is_send(theirs) != flight_is_send(mine) &&
            theirs->tag == mine->tag &&
            (theirs->peer < 0 || (uint32_t)theirs->peer == wait->status.rank))
            return true;
    }
    return false;
}

/* Returns whether a rank below the waiter has not entered its collective. */
static bool misses_lower_rank(const flight_job *job, const hk_flight_comm *wait)
{
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++) {
        const hk_flight_comm *its = flight_rank_comm(r, flight_comm_id(wait));
        if (its && its->status.rank < wait->status.rank &&
            flight_rank_entered(r, its) < wait->call.seq)
            return true;
    }
    return false;
}

static wait_edge edge_to(const flight_job *job, const flight_rank *from, const hk_flight_comm *wait,
                         const flight_rank *to)
{
    const hk_tool_op op = flight_op(&wait->call.signature);
    const hk_flight_comm *theirs = flight_rank_comm(to, flight_comm_id(wait));
    const bool named = wait->peer.token == to->token;
    if (!op.collective) {
        if (!named && (!theirs || from == to || !receives_from_any(wait))) return EDGE_NONE;
        return has_matching_call(to, wait) ? EDGE_TRANSFER : EDGE_ABSENT;
    }
    if (from == to || (!named && !theirs)) return EDGE_NONE;
    /* A rooted collective does not need every rank, and a scan needs only the lower ones. */
    const bool scans = op.reduces > HK_TOOL_ALL;
    const bool needed = theirs && (scans ? theirs->status.rank < wait->status.rank : !op.rooted);
    /* The waiter names in turn the ranks that it receives from and those that it sends to. */
    if (scans && theirs && named && !needed && misses_lower_rank(job, wait)) return EDGE_NONE;
    if (theirs && flight_rank_entered(to, theirs) < wait->call.seq)
        return named || needed ? EDGE_ABSENT : EDGE_NONE;
    if (!named) return EDGE_NONE;
    /* A straggler may have arrived after the timeout. */
    if (theirs && !wait->failed) return EDGE_TRANSFER;
    const bool not_created = !theirs && to->record && !to->record->header.omitted_comms &&
                             !to->record->truncated;
    return not_created || wait->peer_entered < wait->call.seq ? EDGE_ABSENT : EDGE_TRANSFER;
}

const flight_rank *cause_waits_for(const flight_job *job, const flight_rank *r,
                                   const hk_flight_comm *wait)
{
    const flight_rank *named = flight_job_find(job, wait->peer.token);
    if (!flight_op(&wait->call.signature).collective) return named;
    if (named && (named->state != HK_FLIGHT_RUNNING || edge_to(job, r, wait, named) == EDGE_ABSENT))
        return named;
    for (const flight_rank *peer = job->ranks; peer < job->ranks + job->n; peer++)
        if (edge_to(job, r, wait, peer) == EDGE_ABSENT) return peer;
    return named;
}

static bool blocks(const wait_graph *g, const flight_rank *r, const hk_flight_comm *comm)
{
    return flight_is_awaited(r, comm) &&
           flight_waited_ns(r, comm) >= (g->least_ns < BLOCKED_NS ? g->least_ns : BLOCKED_NS);
}

/* A healthy job may keep a receive pending for ever, or a thread in a receive from any rank. */
static bool is_hang(const wait_graph *g, const flight_rank *r, const hk_flight_comm *wait)
{
    const uint64_t ns = flight_waited_ns(r, wait);
    if (!ns || ns < g->least_ns) return false;
    if (flight_op(&wait->call.signature).collective) return true;
    if (!flight_is_awaited(r, wait)) return false;
    for (size_t i = 0; receives_from_any(wait) && !g->timed_out && i < g->n; i++) {
        const flight_rank *peer = &g->ranks[i];
        if (!g->nodes[i].blocked && peer->state == HK_FLIGHT_RUNNING &&
            edge_to(g->cause->job, r, wait, peer) && flight_rank_rates(peer).calls_per_s != 0)
            return false;
    }
    return true;
}

/* Returns the cause if an edge ends at rank i, and CAUSE_NONE if it leads further. */
static cause_kind verdict_of(const wait_graph *g, const flight_rank *waiter,
                             const hk_flight_comm *wait, wait_edge edge, size_t i)
{
    const flight_rank *r = &g->ranks[i];
    if (r->state == HK_FLIGHT_STOPPED) return CAUSE_STOPPED;
    if (r->state == HK_FLIGHT_UNREACHABLE) return CAUSE_UNREACHABLE;
    /* A waiter notices a death within a second. If it did not, the rank ended after the hang. */
    const bool ended_later = (wait->failed || !flight_rank_lives(waiter)) &&
                             (g->timed_out || flight_waited_ns(waiter, wait) >= CAUSE_HANG_NS);
    if (r->state == HK_FLIGHT_DEAD && !ended_later) return CAUSE_DIED;
    if (flight_rank_waits_for_gpu(r) && waiter != r) return CAUSE_LATE;
    if (g->nodes[i].blocked || edge != EDGE_ABSENT) return CAUSE_NONE;
    return r->state == HK_FLIGHT_EXITED && !ended_later ? CAUSE_MISSING_CALL : CAUSE_LATE;
}

static bool is_followed(const wait_graph *g, size_t i, const hk_flight_comm *wait)
{
    const flight_rank *r = &g->ranks[i];
    if (r->state == HK_FLIGHT_UNREACHABLE) return false; /* it would blame this side */
    return is_hang(g, r, wait) || (g->nodes[i].reached && blocks(g, r, wait));
}

/* Visits each rank once at first, and again if an edge reaches it. */
static void follow_edges(wait_graph *g)
{
    size_t *queue = tool_alloc(2 * g->n * sizeof *queue), n = 0;
    while (n < g->n) {
        queue[n] = n;
        n++;
    }
    for (size_t at = 0; at < n; at++) {
        const flight_rank *r = &g->ranks[queue[at]];
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            if (!is_followed(g, queue[at], wait)) continue;
            for (size_t i = 0; i < g->n; i++) {
                const wait_edge edge = edge_to(g->cause->job, r, wait, &g->ranks[i]);
                wait_node *node = &g->nodes[i];
                if (!edge) continue;
                if (!node->verdict) node->verdict = verdict_of(g, r, wait, edge, i);
                if (!node->verdict && !node->reached) queue[n++] = i;
                node->reached |= !node->verdict;
                node->waiters += edge == EDGE_ABSENT;
            }
        }
    }
    free(queue);
}

/* Appends who waits for the culprits in the call that has waited for them longest. */
static void say_waiters(const wait_graph *g)
{
    cause *c = g->cause;
    const hk_flight_comm *longest = NULL;
    uint64_t longest_ns = 0;
    size_t culprits = 0;
    for (size_t i = 0; i < g->n; i++) {
        if (!c->is_culprit[i] || culprits++ >= NAMED_HOPS) continue;
        for (const flight_rank *r = g->ranks; r < g->ranks + g->n; r++)
            for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
                const hk_flight_comm *wait = &r->record->comms[k];
                if (!is_followed(g, (size_t)(r - g->ranks), wait) ||
                    flight_waited_ns(r, wait) <= longest_ns ||
                    !edge_to(g->cause->job, r, wait, &g->ranks[i]))
                    continue;
                longest = wait;
                longest_ns = flight_waited_ns(r, wait);
            }
    }
    if (!longest) return;
    const hk_flight_call *call = &longest->call;
    bool *waits = tool_alloc(g->n);
    for (size_t i = 0; i < g->n; i++) {
        const hk_flight_comm *wait = flight_rank_comm(&g->ranks[i], flight_comm_id(longest));
        waits[i] = wait == longest ||
                   (wait && !c->is_culprit[i] && wait->call.seq == call->seq &&
                    flight_op(&wait->call.signature).collective &&
                    flight_op(&call->signature).collective && flight_waited_ns(&g->ranks[i], wait));
    }
    char text[HK_TOOL_TEXT], time[24];
    cause_say(c->sentence, ": ");
    const size_t n = cause_say_ranks(c->sentence, c->job, waits, false);
    const char *have = !c->job->running || longest->failed ? "" : n == 1 ? "has " : "have ";
    cause_say(c->sentence, " %swaited %s for %s in %s", have,
              cause_duration((double)longest_ns / 1e9, time), culprits == 1 ? "it" : "them",
              flight_call_text(c->job, call->comm, &call->signature, call->seq, text));
    free(waits);
}

static bool explain_verdict(const wait_graph *g)
{
    static const struct {
        cause_kind kind;
        const char *is, *are, *was, *were;
    } order[] = {
        {CAUSE_DIED, "died", "died", "died", "died"},
        {CAUSE_UNREACHABLE, "is unreachable", "are unreachable", "was unreachable",
         "were unreachable"},
        {CAUSE_STOPPED, "is stopped", "are stopped", "was stopped", "were stopped"},
        {CAUSE_MISSING_CALL, "exited with a call missing", "exited with a call missing",
         "exited with a call missing", "exited with a call missing"},
        {CAUSE_LATE, "is late", "are late", "was late", "were late"},
    };
    cause *c = g->cause;
    const bool present = c->job->running && !c->failure;
    for (size_t k = 0; k < sizeof order / sizeof *order; k++) {
        bool any = false;
        for (size_t i = 0; i < g->n; i++)
            any |= g->nodes[i].verdict == order[k].kind;
        if (!any) continue;
        for (size_t i = 0; i < g->n; i++)
            c->is_culprit[i] = g->nodes[i].verdict == order[k].kind ||
                               (order[k].kind == CAUSE_UNREACHABLE &&
                                g->ranks[i].state == HK_FLIGHT_UNREACHABLE);
        cause_begin(c, order[k].kind, present ? order[k].is : order[k].was,
                    present ? order[k].are : order[k].were);
        say_waiters(g);
        cause_say(c->sentence, ".");
        return true;
    }
    return false;
}

/* Returns a rank on a cycle that is reachable from rank i, or n. */
static size_t find_cycle(wait_graph *g, size_t i)
{
    wait_node *node = &g->nodes[i];
    const flight_rank *r = &g->ranks[i];
    if (node->mark == ON_PATH) return i;
    if (node->mark == DONE || !node->blocked) return g->n;
    node->mark = ON_PATH;
    for (uint32_t k = 0; k < r->record->ncomms; k++) {
        node->next_in = &r->record->comms[k];
        if (!blocks(g, r, node->next_in) || !is_followed(g, i, node->next_in)) continue;
        for (node->next = 0; node->next < g->n; node->next++) {
            if (edge_to(g->cause->job, r, node->next_in, &g->ranks[node->next]) != EDGE_ABSENT)
                continue;
            const size_t found = find_cycle(g, node->next);
            if (found < g->n) return found;
        }
    }
    node->mark = DONE;
    return g->n;
}

static const char *wait_text(const wait_graph *g, size_t i, char out[HK_TOOL_TEXT])
{
    const hk_flight_call *call = &g->nodes[i].next_in->call;
    return flight_call_text(g->cause->job, call->comm, &call->signature, call->seq, out);
}

/* Explains a cycle of a send and a receive that differ only in their tags. */
static bool explain_tags(const wait_graph *g, size_t i)
{
    cause *c = g->cause;
    const size_t k = g->nodes[i].next;
    const hk_flight_call *mine = &g->nodes[i].next_in->call, *theirs = &g->nodes[k].next_in->call;
    if (g->nodes[k].next != i || mine->comm != theirs->comm ||
        flight_op(&mine->signature).collective || flight_op(&theirs->signature).collective ||
        flight_is_send(&mine->signature) == flight_is_send(&theirs->signature))
        return false;
    char my_text[HK_TOOL_TEXT], their_text[HK_TOOL_TEXT];
    c->is_culprit[i] = c->is_culprit[k] = true;
    cause_begin(c, CAUSE_DIFFERENT_CALL, "", "made different calls");
    cause_say(c->advice, "Give the send and the receive the same tag.");
    cause_say(c->sentence, ": rank %u waits in %s, and rank %u in %s, with another tag.",
              g->ranks[i].rank, wait_text(g, i, my_text), g->ranks[k].rank,
              wait_text(g, k, their_text));
    return true;
}

/* Returns the rank on the cycle that has clearly left the pattern of its calls, or n. */
static size_t find_deviating(const wait_graph *g, size_t on_cycle, flight_deviation *deviation)
{
    size_t found = g->n, second = 0, i = on_cycle;
    *deviation = (flight_deviation){0};
    do {
        const flight_deviation its = flight_rank_deviation(&g->ranks[i]);
        const bool is_best = its.evidence > deviation->evidence;
        const size_t other = is_best ? deviation->evidence : its.evidence;
        if (other > second) second = other;
        if (!is_best) continue;
        *deviation = its;
        found = i;
    } while ((i = g->nodes[i].next) != on_cycle);
    return deviation->evidence >= 2 * second ? found : g->n;
}

/* Returns whether rank i waits for the call that the next rank has left out. */
static bool waits_for_skipped(const wait_graph *g, size_t i, const hk_flight_call *skipped)
{
    const hk_flight_call *call = &g->nodes[i].next_in->call;
    if (!skipped || call->comm != skipped->comm) return false;
    if (flight_op(&call->signature).collective)
        return flight_same_call(&call->signature, &skipped->signature);
    return !flight_op(&skipped->signature).collective &&
           flight_is_send(&call->signature) != flight_is_send(&skipped->signature);
}

/* A rank that swaps two calls looks like one that skips the first. So this counts as a missing call
 * only where a collective and a send or receive of one communicator wait for each other. */
static bool explain_skipped(const wait_graph *g, size_t i, const hk_flight_call *skipped)
{
    cause *c = g->cause;
    const size_t k = g->nodes[i].next;
    const hk_flight_call *mine = &g->nodes[i].next_in->call, *theirs = &g->nodes[k].next_in->call;
    if (!waits_for_skipped(g, i, skipped) || mine->comm != theirs->comm ||
        flight_op(&mine->signature).collective == flight_op(&theirs->signature).collective)
        return false;
    char text[3][HK_TOOL_TEXT];
    c->is_culprit[k] = true;
    cause_begin(c, CAUSE_MISSING_CALL, "is missing a call", "");
    cause_say(c->sentence, ": it skipped %s and went on to %s, while rank %u waits for it in %s.",
              flight_call_text(c->job, skipped->comm, &skipped->signature, 0, text[0]),
              wait_text(g, k, text[1]), g->ranks[i].rank, wait_text(g, i, text[2]));
    return true;
}

static void explain_cycle(const wait_graph *g, size_t on_cycle)
{
    cause *c = g->cause;
    if (explain_tags(g, on_cycle)) return;
    flight_deviation deviation;
    const size_t deviating = find_deviating(g, on_cycle, &deviation);
    size_t first = on_cycle, length = 0, i = on_cycle;
    bool one_comm = true;
    do {
        if (g->nodes[i].next == deviating && explain_skipped(g, i, deviation.expected)) return;
        one_comm &= g->nodes[i].next_in->call.comm == g->nodes[on_cycle].next_in->call.comm;
        if (g->nodes[i].waiters > g->nodes[first].waiters) first = i;
        length++;
    } while ((i = g->nodes[i].next) != on_cycle);
    if (deviating < g->n) {
        char text[HK_TOOL_TEXT];
        first = deviating;
        cause_say(c->advice,
                  "Rank %u has left the order of its earlier calls, in which %s came next.",
                  g->ranks[first].rank,
                  flight_call_text(c->job, deviation.expected->comm, &deviation.expected->signature,
                                   0, text));
    }
    for (size_t k = 0; k < length; k++, i = g->nodes[i].next)
        c->is_culprit[i] = true;
    cause_begin(c, CAUSE_WAIT_CYCLE, "is in a wait cycle", "are in a wait cycle");
    cause_say(c->sentence, "%s: rank %u", one_comm ? "" : " across communicators",
              g->ranks[first].rank);
    i = first;
    for (size_t k = 0; k < length && k < NAMED_HOPS; k++, i = g->nodes[i].next) {
        char text[HK_TOOL_TEXT];
        cause_say(c->sentence, "%s waits for rank %u (in %s)", k ? ", which" : "",
                  g->ranks[g->nodes[i].next].rank, wait_text(g, i, text));
    }
    cause_say(c->sentence, length > NAMED_HOPS ? ", and so on." : ".");
}

bool cause_from_waits(cause *c, uint64_t least_ns, bool timed_out)
{
    wait_graph g = {c, c->job->ranks, c->job->n, least_ns, timed_out, NULL};
    g.nodes = tool_alloc(g.n * sizeof *g.nodes);
    for (size_t i = 0; i < g.n; i++)
        for (uint32_t k = 0; g.ranks[i].record && k < g.ranks[i].record->ncomms; k++)
            g.nodes[i].blocked |= blocks(&g, &g.ranks[i], &g.ranks[i].record->comms[k]);
    follow_edges(&g);
    bool found = explain_verdict(&g);
    for (size_t i = 0; !found && i < g.n; i++) {
        const size_t on_cycle = find_cycle(&g, i);
        found = on_cycle < g.n;
        if (found) explain_cycle(&g, on_cycle);
    }
    free(g.nodes);
    return found;
}
