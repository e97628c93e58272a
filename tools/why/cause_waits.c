/* SPDX-License-Identifier: Apache-2.0
 *
 * Explains a hang by the wait-for graph of a job, across its communicators. It follows the edges
 * from every rank that has waited long. The cause is a rank at which they end, or else a cycle, or
 * else a receive from any source whose peers all wait or have left.
 *
 * An edge leads to the thread that would make the missing call. The search starts from the workers,
 * and only then from other threads, which may just be listening for commands.
 *
 * A listener is a thread beside the worker, in a receive or a broadcast. A barrier or an
 * all_gather counts too, unless other ranks call it from such threads. If no rank is blocked,
 * the report mentions that wait. */
#include "why/cause_watch.h"

#include <stdlib.h>

typedef enum wait_edge {
    EDGE_NONE,
    EDGE_TRANSFER, /* the peer has made the matching call */
    EDGE_ABSENT    /* it has not */
} wait_edge;

typedef struct wait_node {
    bool blocked, reached;   /* its worker */
    uint32_t reached_thread; /* another one; 0: none */
    uint32_t thread;         /* to which `verdict` applies */
    cause_finding verdict;   /* if the edges end here */
    size_t waiters;          /* ranks with an EDGE_ABSENT to it */
    enum { NEW, ON_PATH, DONE } mark;
    size_t next;                   /* on the path of the search for a cycle */
    const hk_flight_comm *next_in; /* the wait that leads there */
    const hk_flight_comm *longest; /* of the waits for it */
    uint64_t longest_ns;
} wait_node;

typedef struct wait_graph {
    cause *cause;
    const flight_rank *ranks;
    size_t n;
    uint64_t least_ns;
    bool timed_out, from_side_waits;
    wait_node *nodes;
} wait_graph;

static bool receives_from_any(const hk_flight_comm *wait)
{
    return cause_is_any_source(&wait->call.signature);
}

/* Returns whether one is a send and the other a receive. */
static bool are_opposite(const hk_flight_signature *a, const hk_flight_signature *b)
{
    return !hki_op_is_collective(a->op) && !hki_op_is_collective(b->op) && a->op != b->op;
}

static bool matches(const hk_flight_call *call, const hk_flight_comm *wait)
{
    const hk_flight_signature *mine = &wait->call.signature, *theirs = &call->signature;
    /* Another library may be slow to tell that a call has ended. */
    const bool is_open = HK_FLIGHT_ORDINAL(mine) && HK_FLIGHT_ORDINAL(theirs)
                             ? HK_FLIGHT_ORDINAL(theirs) >= HK_FLIGHT_ORDINAL(mine)
                             : call->status == HK_FLIGHT_PENDING;
    return is_open && call->comm == flight_comm_id(wait) && are_opposite(mine, theirs) &&
           theirs->tag == mine->tag &&
           (theirs->peer < 0 || (uint32_t)theirs->peer == wait->status.rank);
}

/* If the peer's queue is longer than its history, the call may be among the older ones. */
static bool has_matching_call(const flight_rank *peer, const hk_flight_comm *wait)
{
    const hk_flight *f = peer->record;
    const hk_flight_comm *its = flight_rank_comm(peer, flight_comm_id(wait));
    if (!f) return false;
    for (uint32_t i = 0; i < f->ncalls; i++)
        if (matches(&f->calls[i], wait)) return true;
    if (its && !its->failed && flight_waited_ns(peer, its) && matches(&its->call, wait))
        return true;
    return f->ncalls && f->header.now.calls > f->ncalls && f->calls->status == HK_FLIGHT_PENDING &&
           !hki_op_is_collective(f->calls->signature.op);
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

/* A group from a store is known only by a count, which differs on a rank that has joined later. */
static bool creates_similar(const flight_rank *r, const hk_flight_comm *wait)
{
    for (const hk_flight_comm *c = r->record->comms; c < r->record->comms + r->record->ncomms; c++)
        if (c->call.signature.algorithm == HK_FLIGHT_STORE_GROUP && flight_waited_ns(r, c) &&
            c->status.ranks == wait->status.ranks)
            return wait->call.signature.algorithm == HK_FLIGHT_STORE_GROUP;
    return false;
}

static wait_edge edge_to(const flight_job *job, const flight_rank *from, const hk_flight_comm *wait,
                         const flight_rank *to)
{
    const hki_op op = wait->call.signature.op;
    const hk_flight_comm *theirs = flight_rank_comm(to, flight_comm_id(wait));
    const bool named = wait->peer.token == to->token;
    if (flight_is_creation(&wait->call.signature)) {
        if (from == to || !flight_is_member(wait, to->rank)) return EDGE_NONE;
        const bool is_there = !to->record || (theirs ? theirs->entered : creates_similar(to, wait));
        return is_there ? EDGE_TRANSFER : EDGE_ABSENT;
    }
    if (!hki_op_is_collective(op)) {
        if (HK_FLIGHT_ORDINAL(&wait->call.signature) && theirs && from != to &&
            cause_lacks_counterpart(from, wait, to, theirs))
            return EDGE_ABSENT;
        if (!named && (!theirs || from == to || !receives_from_any(wait))) return EDGE_NONE;
        if (cause_ended_peers(wait) && cause_has_left(to, flight_comm_id(wait))) return EDGE_NONE;
        return has_matching_call(to, wait) ? EDGE_TRANSFER : EDGE_ABSENT;
    }
    if (from == to || (!named && !theirs)) return EDGE_NONE;
    /* A rooted collective does not need every rank, and a scan needs only the lower ones. */
    const bool scans = hki_op_scans(op);
    const bool needed = theirs &&
                        (scans ? theirs->status.rank < wait->status.rank : !hki_op_rooted(op));
    /* The waiter names in turn the ranks that it receives from and those that it sends to. */
    if (scans && theirs && named && !needed && misses_lower_rank(job, wait)) return EDGE_NONE;
    const bool is_behind = theirs && flight_is_behind(to, theirs) &&
                           hki_op_is_collective(theirs->call.signature.op) &&
                           theirs->call.seq <= wait->call.seq;
    if (is_behind || (theirs && flight_rank_entered(to, theirs) < wait->call.seq))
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
    if (!hki_op_is_collective(wait->call.signature.op)) return named;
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

static bool is_blocked(const wait_graph *g, const flight_rank *r, uint32_t thread)
{
    for (uint32_t k = 0; r->record && k < r->record->ncomms; k++)
        if (flight_is_wait_of(&r->record->comms[k], thread) && blocks(g, r, &r->record->comms[k]))
            return true;
    return false;
}

static uint32_t caller_of(const flight_rank *r, const hk_flight_comm *wait)
{
    const hk_flight_comm *its = flight_rank_comm(r, flight_comm_id(wait));
    return its ? its->caller : 0;
}

/* Returns the thread of `to` that would end a wait, or 0 for its worker. The last one to use the
 * communicator may have done so only during the set-up, so it must also have the waiter's role. */
static uint32_t awaited_thread(const flight_rank *from, const hk_flight_comm *wait,
                               const flight_rank *to)
{
    const uint32_t caller = caller_of(to, wait);
    if (!caller || !to->record->context.threads.worker ||
        caller == to->record->context.threads.worker)
        return 0;
    const bool is_main = caller == (uint32_t)to->pid;
    if (wait->side || (is_main && wait->waiter == (uint32_t)from->pid)) return caller;
    return !is_main && wait->call.signature.op == HKI_SEND ? caller : 0;
}

/* Returns whether `to` holds up a thread other than the worker, rather than having no command. */
static bool owes_call(const wait_graph *g, const hk_flight_comm *wait, const flight_rank *to)
{
    if (to->state == HK_FLIGHT_STOPPED || to->state == HK_FLIGHT_UNREACHABLE ||
        (wait->failed && g->timed_out) || flight_is_creation(&wait->call.signature))
        return true;
    if (wait->side != HK_FLIGHT_MAY_LISTEN) return wait->side == HK_FLIGHT_SIDE_WORK;
    const uint32_t caller = caller_of(to, wait);
    return caller && caller != (uint32_t)to->pid && caller != to->record->context.threads.worker;
}

static bool is_reached(const wait_node *node, const hk_flight_comm *wait)
{
    return (node->reached && !wait->side) ||
           (node->reached_thread && flight_is_wait_of(wait, node->reached_thread));
}

static wait_edge graph_edge(const wait_graph *g, size_t from, const hk_flight_comm *wait, size_t to)
{
    if (wait->side && !is_reached(&g->nodes[from], wait) && !owes_call(g, wait, &g->ranks[to]))
        return EDGE_NONE;
    return edge_to(g->cause->job, &g->ranks[from], wait, &g->ranks[to]);
}

/* A healthy job may keep a receive pending for ever, or a thread in a receive from any rank. */
static bool is_hang(const wait_graph *g, const flight_rank *r, const hk_flight_comm *wait)
{
    const uint64_t ns = flight_waited_ns(r, wait);
    if (flight_is_behind(r, wait)) return false;
    if (!ns || ns < g->least_ns || (wait->side && !g->from_side_waits)) return false;
    if (hki_op_is_collective(wait->call.signature.op)) return true;
    if (!flight_is_awaited(r, wait)) return false;
    for (size_t i = 0; receives_from_any(wait) && !g->timed_out && i < g->n; i++) {
        const flight_rank *peer = &g->ranks[i];
        if (!g->nodes[i].blocked && peer->state == HK_FLIGHT_RUNNING &&
            edge_to(g->cause->job, r, wait, peer) && flight_rank_rates(peer).calls_per_s != 0)
            return false;
    }
    return true;
}

/* Returns the cause if an edge ends at rank i, and FOUND_NOTHING if it leads further. */
static cause_finding verdict_of(const wait_graph *g, const flight_rank *waiter,
                                const hk_flight_comm *wait, wait_edge edge, size_t i)
{
    const flight_rank *r = &g->ranks[i];
    if (r->state == HK_FLIGHT_STOPPED) return FOUND_STOPPED;
    if (r->state == HK_FLIGHT_UNREACHABLE) return FOUND_UNREACHABLE;
    /* A waiter notices a death within a second. If it did not, the rank ended after the hang. */
    const hk_flight_failure *failure = flight_rank_failure(r);
    const bool ended_later = (failure && failure->status == HK_TIMEOUT) ||
                             ((wait->failed || !flight_rank_lives(waiter)) &&
                              (g->timed_out || flight_waited_ns(waiter, wait) >= CAUSE_HANG_NS));
    if (r->state == HK_FLIGHT_DEAD && !ended_later) return FOUND_DEATH;
    /* A stream may be behind because it is blocked in an earlier call of another library. */
    const bool may_be_held_up = HK_FLIGHT_IS_WATCHED(&wait->call.signature) && is_blocked(g, r, 0);
    if (flight_rank_waits_for_gpu(r) && waiter != r && !may_be_held_up) return FOUND_LATE;
    if (edge != EDGE_ABSENT || is_blocked(g, r, awaited_thread(waiter, wait, r)))
        return FOUND_NOTHING;
    /* After a slow reply, the record of rank i may be older than the wait. */
    if (waiter->reply_ns && !wait->failed && r->state == HK_FLIGHT_RUNNING &&
        flight_waited_ns(waiter, wait) < waiter->reply_ns + BLOCKED_NS)
        return FOUND_NOTHING;
    return r->state == HK_FLIGHT_EXITED && !ended_later ? FOUND_EXIT : FOUND_LATE;
}

static bool is_followed(const wait_graph *g, size_t i, const hk_flight_comm *wait)
{
    const flight_rank *r = &g->ranks[i];
    if (r->state == HK_FLIGHT_UNREACHABLE) return false; /* it would blame this side */
    return is_hang(g, r, wait) || (is_reached(&g->nodes[i], wait) && blocks(g, r, wait));
}

/* Returns whether the thread was not reached before. */
static bool reach(wait_node *node, uint32_t thread)
{
    if (thread ? node->reached_thread != 0 : node->reached) return false;
    node->reached |= !thread;
    if (thread) node->reached_thread = thread;
    return true;
}

/* Visits each rank once at first, and again if an edge reaches its worker or another thread. */
static void follow_edges(wait_graph *g)
{
    size_t *queue = tool_alloc(3 * g->n * sizeof *queue), n = 0;
    for (; n < g->n; n++)
        queue[n] = n;
    for (size_t at = 0; at < n; at++) {
        const flight_rank *r = &g->ranks[queue[at]];
        for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            if (!is_followed(g, queue[at], wait)) continue;
            for (size_t i = 0; i < g->n; i++) {
                const wait_edge edge = graph_edge(g, queue[at], wait, i);
                wait_node *node = &g->nodes[i];
                if (!edge) continue;
                if (!node->verdict) {
                    node->verdict = verdict_of(g, r, wait, edge, i);
                    node->thread = awaited_thread(r, wait, &g->ranks[i]);
                }
                if (!node->verdict && reach(node, node->thread)) queue[n++] = i;
                node->waiters += edge == EDGE_ABSENT;
                if (flight_waited_ns(r, wait) <= node->longest_ns) continue;
                node->longest = wait;
                node->longest_ns = flight_waited_ns(r, wait);
            }
        }
    }
    free(queue);
}

/* Finds who waits for the culprits in the call that has waited for them longest. */
static void find_waiters(const wait_graph *g)
{
    cause *c = g->cause;
    const hk_flight_comm *longest = NULL;
    for (size_t i = 0; i < g->n; i++) {
        if (!c->is_culprit[i] || g->nodes[i].longest_ns <= c->ns) continue;
        longest = g->nodes[i].longest;
        c->ns = g->nodes[i].longest_ns;
    }
    if (!longest) return;
    const hk_flight_call *call = &longest->call;
    c->calls[0] = *call;
    for (size_t i = 0; i < g->n; i++) {
        const hk_flight_comm *wait = flight_rank_comm(&g->ranks[i], flight_comm_id(longest));
        c->is_waiter[i] = wait == longest ||
                          (wait && !c->is_culprit[i] && wait->call.seq == call->seq &&
                           hki_op_is_collective(wait->call.signature.op) &&
                           hki_op_is_collective(call->signature.op) &&
                           flight_waited_ns(&g->ranks[i], wait));
        if (c->is_waiter[i] && wait && wait->side) c->job->ranks[i].thread = wait->waiter;
        if (c->is_culprit[i] && c->finding == FOUND_LATE)
            c->job->ranks[i].thread = g->nodes[i].thread;
    }
}

static void explain_verdict(const wait_graph *g)
{
    static const cause_finding order[] = {FOUND_DEATH, FOUND_UNREACHABLE, FOUND_STOPPED, FOUND_EXIT,
                                          FOUND_LATE};
    cause *c = g->cause;
    for (size_t k = 0; !c->finding && k < sizeof order / sizeof *order; k++)
        for (size_t i = 0; i < g->n; i++)
            if (g->nodes[i].verdict == order[k]) cause_blame(c, order[k], &g->ranks[i]);
    for (size_t i = 0; c->finding == FOUND_UNREACHABLE && i < g->n; i++)
        c->is_culprit[i] |= g->ranks[i].state == HK_FLIGHT_UNREACHABLE;
    find_waiters(g);
}

/* Returns a rank on a cycle that is reachable from rank i, or n. */
static size_t find_cycle(wait_graph *g, size_t i)
{
    wait_node *node = &g->nodes[i];
    const flight_rank *r = &g->ranks[i];
    if (node->mark == ON_PATH) return i;
    if (node->mark == DONE || !r->record) return g->n;
    node->mark = ON_PATH;
    for (uint32_t k = 0; k < r->record->ncomms; k++) {
        node->next_in = &r->record->comms[k];
        if (!blocks(g, r, node->next_in) || !is_followed(g, i, node->next_in) ||
            receives_from_any(node->next_in))
            continue;
        for (node->next = 0; node->next < g->n; node->next++) {
            if (graph_edge(g, i, node->next_in, node->next) != EDGE_ABSENT) continue;
            const size_t found = find_cycle(g, node->next);
            if (found < g->n) return found;
        }
    }
    node->mark = DONE;
    return g->n;
}

/* Returns whether the cycle is a send and a receive that differ only in their tags. */
static bool differs_in_tags(const wait_graph *g, size_t i)
{
    const size_t k = g->nodes[i].next;
    const hk_flight_call *mine = &g->nodes[i].next_in->call, *theirs = &g->nodes[k].next_in->call;
    return g->nodes[k].next == i && mine->comm == theirs->comm &&
           are_opposite(&mine->signature, &theirs->signature);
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

/* A rank that swaps two calls looks like one that skips the first. So this counts as a missing call
 * only where a collective and a send or receive of one communicator wait for each other. */
static bool explain_skipped(const wait_graph *g, size_t i, const hk_flight_call *skipped)
{
    cause *c = g->cause;
    const size_t k = g->nodes[i].next;
    const hk_flight_call *mine = &g->nodes[i].next_in->call, *theirs = &g->nodes[k].next_in->call;
    const hk_flight_signature *call = &mine->signature;
    const bool collective = hki_op_is_collective(call->op);
    if (!skipped || mine->comm != skipped->comm || mine->comm != theirs->comm ||
        collective == hki_op_is_collective(theirs->signature.op))
        return false;
    if (collective ? !flight_same_call(call, &skipped->signature)
                   : !are_opposite(call, &skipped->signature))
        return false;
    c->calls[0] = (hk_flight_call){.comm = skipped->comm, .signature = skipped->signature};
    c->calls[1] = *theirs;
    cause_blame(c, FOUND_SKIPPED, &g->ranks[k]);
    return true;
}

static void explain_cycle(const wait_graph *g, size_t on_cycle)
{
    cause *c = g->cause;
    flight_deviation deviation;
    const size_t deviating = find_deviating(g, on_cycle, &deviation);
    size_t first = on_cycle, i = on_cycle;
    do {
        if (g->nodes[i].next == deviating && explain_skipped(g, i, deviation.expected)) return;
        if (g->nodes[i].waiters > g->nodes[first].waiters) first = i;
    } while ((i = g->nodes[i].next) != on_cycle);
    if (deviating < g->n) c->expected = deviation.expected;
    if (c->expected)
        c->instead = hki_flight_call_site(g->ranks[deviating].record, deviation.actual);
    i = c->expected ? deviating : first;
    c->ranks[0] = g->ranks[i].rank;
    for (; !c->is_culprit[i]; c->number++, i = g->nodes[i].next) {
        const bool is_handshake = HK_FLIGHT_IS_HANDSHAKE(g->nodes[i].next_in->call.signature.tag);
        cause_blame(c, differs_in_tags(g, i) && !is_handshake ? FOUND_TAGS : FOUND_CYCLE,
                    &g->ranks[i]);
        if (g->nodes[i].next_in->side) c->job->ranks[i].thread = g->nodes[i].next_in->waiter;
        if (c->number >= CAUSE_HOPS) continue;
        c->calls[c->number] = g->nodes[i].next_in->call;
        c->ranks[c->number + 1] = g->ranks[g->nodes[i].next].rank;
    }
}

/* Returns a wait of rank i for a call that has not been made, or NULL. */
static const hk_flight_comm *vain_wait(const wait_graph *g, size_t i)
{
    const flight_rank *r = &g->ranks[i];
    for (uint32_t k = 0; r->record && k < r->record->ncomms; k++) {
        const hk_flight_comm *wait = &r->record->comms[k];
        for (size_t to = 0; blocks(g, r, wait) && to < g->n; to++)
            if (graph_edge(g, i, wait, to) == EDGE_ABSENT) return wait;
    }
    return NULL;
}

static bool has_no_sender(const wait_graph *g, size_t i, const hk_flight_comm *wait)
{
    if (!receives_from_any(wait) || !blocks(g, &g->ranks[i], wait) || !is_followed(g, i, wait) ||
        (wait->side && !is_reached(&g->nodes[i], wait)))
        return false;
    uint64_t peers = cause_ended_peers(wait);
    for (size_t k = 0; k < g->n; k++) {
        const wait_edge edge = graph_edge(g, i, wait, k);
        if (edge == EDGE_TRANSFER || (edge && !vain_wait(g, k))) return false;
        peers += edge != EDGE_NONE;
    }
    return peers + 1 >= wait->status.ranks;
}

/* If the workers of a farm receive from any source too, its master has made the most calls. */
static void explain_any_source(const wait_graph *g)
{
    const hk_flight_comm *found = NULL;
    size_t at = 0;
    for (size_t i = 0; i < g->n; i++)
        for (uint32_t k = 0; g->ranks[i].record && k < g->ranks[i].record->ncomms; k++) {
            const hk_flight_comm *wait = &g->ranks[i].record->comms[k];
            if ((found && wait->calls <= found->calls) || !has_no_sender(g, i, wait)) continue;
            found = wait;
            at = i;
        }
    if (!found) return;
    for (size_t i = 0; i < g->n; i++) {
        const hk_flight_comm *its = flight_rank_comm(&g->ranks[i], flight_comm_id(found));
        if (i == at || !its || !blocks(g, &g->ranks[i], its) ||
            !are_opposite(&its->call.signature, &found->call.signature) ||
            (uint32_t)its->call.signature.peer != found->status.rank)
            continue;
        g->nodes[at].next = i; /* a send with another tag */
        g->nodes[at].next_in = found;
        g->nodes[i].next = at;
        g->nodes[i].next_in = its;
        return explain_cycle(g, at);
    }
    g->cause->calls[0] = found->call;
    cause_blame_senders(g->cause, &g->ranks[at], found);
}

static bool search(cause *c, uint64_t least_ns, bool timed_out, bool from_side_waits)
{
    wait_graph g = {c, c->job->ranks, c->job->n, least_ns, timed_out, from_side_waits, NULL};
    g.nodes = tool_alloc(g.n * sizeof *g.nodes);
    for (size_t i = 0; i < g.n; i++)
        g.nodes[i].blocked = is_blocked(&g, &g.ranks[i], 0);
    follow_edges(&g);
    explain_verdict(&g);
    for (size_t i = 0; !c->finding && i < g.n; i++) {
        const size_t on_cycle = find_cycle(&g, i);
        if (on_cycle < g.n) explain_cycle(&g, on_cycle);
    }
    if (!c->finding) explain_any_source(&g);
    free(g.nodes);
    return c->finding;
}

bool cause_from_waits(cause *c, uint64_t least_ns, bool timed_out)
{
    return search(c, least_ns, timed_out, false) || search(c, least_ns, timed_out, true);
}
