/* SPDX-License-Identifier: Apache-2.0
 *
 * Sends and receives. They use a channel of their own, with three kinds of messages. Those between
 * two ranks arrive in order:
 *     announce  sender to receiver: {id, tag, dtype, bytes [, payload if small]}, one for each
 *               send, in the order of the calls
 *     grant     receiver to sender: {id}, when a receive has matched
 *     data      sender to receiver: {id} + payload, in pieces of a slot, after the grant
 * Receivers always take announcements off the lane, into a tree that the number of unfinished sends
 * limits. So an unmatched message never blocks a lane. Messages are matched by source and tag, in
 * order. A send finishes when it is granted and its bytes have left. */
#include "task/task.h"

#include "kern/kern.h"

#include <string.h>

enum { ANNOUNCE = 1, GRANT, DATA };

typedef struct header {
    uint8_t kind, dtype;
    uint16_t unused;
    uint32_t id;
    int32_t tag;
    uint32_t more;
    uint64_t bytes;
} header;
_Static_assert(sizeof(header) == 24, "fixed size");

#define EAGER sizeof(((hki_announcement *)0)->payload)

static uint64_t lane_fingerprint(const hki_tasks *tasks)
{
    return hki_mix(tasks->routes->shape.uid, 0x703270);
}

static hki_port *port_of(hki_tasks *tasks) { return tasks->routes->port[HKI_P2P]; }

/* Sends one message of head and payload to peer. false: the lane has no room now. */
static bool put(hki_tasks *tasks, uint32_t peer, const header *h, const void *payload, size_t n)
{
    hki_port *p = port_of(tasks);
    const hki_outgoing o = {.peers = &peer,
                            .n = 1,
                            .bytes = sizeof *h + n,
                            .fingerprint = lane_fingerprint(tasks)};
    void *at[2];
    hki_places places = {.at = at};
    _Atomic uint32_t *sends = &tasks->routes->bulletin->sends;
    if (p->ops->reserve(p, &o, &places) != HKI_GO) return false;
    if (HKI_UNLIKELY(!atomic_load_explicit(sends, memory_order_relaxed))) atomic_store(sends, 1u);
    memcpy(at[0], h, sizeof *h);
    if (n) hki_copy((uint8_t *)at[0] + sizeof *h, payload, n);
    p->ops->commit(p, &o);
    tasks->engine->progress++;
    return true;
}

hk_request *hki_p2p_new(hki_tasks *tasks, const hki_signature *call, const void *in, void *out)
{
    const bool sends = call->op == HKI_SEND;
    hk_request *t = hki_task_new(tasks, sends ? HKI_TASK_SEND : HKI_TASK_RECV);
    if (!t) return NULL;
    const size_t bytes = call->count * hk_dtype_size((hk_dtype)call->dtype);
    t->in = in;
    t->out = out;
    t->in_bytes = sends ? bytes : 0;
    t->out_bytes = sends ? 0 : bytes;
    t->peer = call->root == HK_ANY_SOURCE ? HKI_ANY_RANK : (uint32_t)call->root;
    t->tag = call->tag;
    t->timeout_us = tasks->timeout_us;
    t->moved = 0;
    t->own_signature = *call;
    t->signature = &t->own_signature;
    t->seq = tasks->p2p.next_id + 1;
    return t;
}

/* ---- Queues */

/* `label` is a tag or an id. */
static uint64_t key_of(uint32_t label, uint32_t peer) { return (uint64_t)label << 32 | peer; }

static void insert_task(hki_tree_node **tree, hk_request *t, uint32_t label)
{
    hki_tree_insert(tree, &t->match_node, key_of(label, t->peer), t->order, 0);
}

static hk_request *find_task(hki_tree_node *tree, uint32_t label, uint32_t peer)
{
    return hki_tree_owner(hki_tree_find(tree, key_of(label, peer)),
                          offsetof(hk_request, match_node));
}

static hki_announcement *announcement_of(hki_tree_node *node)
{
    return hki_tree_owner(node, offsetof(hki_announcement, node));
}

static void make_ready(hk_request *t)
{
    hki_tree_insert(&t->tasks->p2p.ready, &t->ready_node, t->order, t->order, 0);
}

static hki_send_queue *queue_of(const hk_request *t)
{
    return &t->tasks->p2p.queues[2 * t->peer + (t->p2p == HKI_P2P_MOVING)];
}

static void enqueue(hk_request *t)
{
    hki_send_queue *q = queue_of(t);
    t->queue = NULL;
    if (q->head) {
        q->tail->queue = t;
    } else {
        q->head = t;
        make_ready(t);
    }
    q->tail = t;
}

/* Takes the head off its send queue, before its state changes. */
static void dequeue(hk_request *t)
{
    hki_send_queue *q = queue_of(t);
    HKI_DEBUG_ASSERT(q->head == t);
    hki_tree_remove(&t->tasks->p2p.ready, &t->ready_node);
    q->head = t->queue;
    if (q->head) make_ready(q->head);
}

/* ---- Matching */

static bool fits(const hk_request *r, uint32_t from, int32_t tag)
{
    return r->kind == HKI_TASK_RECV && r->p2p == HKI_P2P_CLEAR && r->tag == tag &&
           (r->peer == HKI_ANY_RANK || r->peer == from);
}

/* No receive of this rank takes that message as it is. */
static void refuse(hki_tasks *tasks, hk_status status, const hk_request *r,
                   const hki_announcement *a)
{
    hki_record_fault(tasks, status, a->from, r);
    tasks->fault.their_seq = a->id;
    tasks->fault.theirs = (hki_signature){
        .op = HKI_SEND,
        .dtype = (uint8_t)a->dtype,
        .redop = HKI_NO_REDUCTION,
        .root = (int32_t)tasks->routes->shape.rank,
        .tag = a->tag,
        .count = a->bytes / hki_max(1, hk_dtype_size((hk_dtype)a->dtype))};
}

/* Both ends know the match now. If their types or sizes differ, the communicator breaks, as for any
 * other call. */
static void match(hki_tasks *tasks, hk_request *r, const hki_announcement *a)
{
    HKI_ASSERT(fits(r, a->from, a->tag) && !r->finished);
    const bool same = a->bytes == r->out_bytes && a->dtype == (uint32_t)r->signature->dtype;
    r->peer = a->from;
    if (!same) {
        refuse(tasks, HK_MISMATCH, r, a);
        return;
    }
    if (r->source) *r->source = (int)a->from;
    r->matched_id = a->id;
    r->p2p = HKI_P2P_MATCHED;
    hki_tree_remove(&tasks->p2p.receives, &r->match_node);
    enqueue(r);
    if (a->bytes && a->bytes <= EAGER) {
        memcpy(r->out, a->payload, a->bytes);
        r->moved = a->bytes;
    }
    tasks->engine->progress++;
}

/* Who takes the next message of that source and tag: the first receive that fits, unless it still
 * waits for its memory. */
static hk_request *receiver(hki_tasks *tasks, uint32_t from, int32_t tag)
{
    hk_request *r = find_task(tasks->p2p.receives, (uint32_t)tag, from);
    hk_request *any = find_task(tasks->p2p.receives, (uint32_t)tag, HKI_ANY_RANK);
    if (!r || (any && any->order < r->order)) r = any;
    return r && r->p2p == HKI_P2P_CLEAR ? r : NULL;
}

/* Never past an announcement of the same source and tag that waits. */
static bool try_match_new(hki_tasks *tasks, const hki_announcement *a)
{
    if (hki_tree_find(tasks->p2p.waiting, key_of((uint32_t)a->tag, a->from))) return false;
    hk_request *r = receiver(tasks, a->from, a->tag);
    if (r) match(tasks, r, a);
    return r != NULL;
}

/* Returns the oldest waiting announcement of this tag that has a receiver, or NULL. Only the first
 * of each source is a candidate. */
static hki_announcement *oldest_matchable(hki_tasks *tasks, int32_t tag)
{
    hki_announcement *oldest = NULL;
    for (uint64_t key = key_of((uint32_t)tag, 0);;) {
        hki_announcement *a = announcement_of(hki_tree_lower_bound(tasks->p2p.waiting, key));
        if (!a || a->tag != tag) return oldest;
        if ((!oldest || a->node.order < oldest->node.order) && receiver(tasks, a->from, tag))
            oldest = a;
        key = a->node.key + 1;
    }
}

static void match_waiting(hki_tasks *tasks, int32_t tag)
{
    for (hki_announcement *a; !hki_stopped(tasks) && (a = oldest_matchable(tasks, tag));) {
        hki_tree_remove(&tasks->p2p.waiting, &a->node);
        match(tasks, receiver(tasks, a->from, tag), a);
        a->next = tasks->p2p.free;
        tasks->p2p.free = a;
    }
}

/* ---- Dependencies */

/* Announcements to one peer with one tag keep the order of the calls. */
static void enqueue_clear_sends(hki_p2p *p2p, uint32_t peer, int32_t tag)
{
    hk_request *t;
    while ((t = find_task(p2p->sends, (uint32_t)tag, peer)) && t->p2p == HKI_P2P_CLEAR) {
        hki_tree_remove(&p2p->sends, &t->match_node);
        enqueue(t);
    }
}

/* Starts a task whose events are recorded, or lets it wait for a task that uses its buffer. */
static void start_or_block(hk_request *t)
{
    hk_request *blocker = hki_dependency_blocker(t);
    if (blocker) {
        t->queue = blocker->blocked;
        blocker->blocked = t;
        return;
    }
    t->p2p = HKI_P2P_CLEAR;
    if (t->kind == HKI_TASK_RECV)
        match_waiting(t->tasks, t->tag);
    else
        enqueue_clear_sends(&t->tasks->p2p, t->peer, t->tag);
}

void hki_p2p_submit(hk_request *t)
{
    hki_p2p *p2p = &t->tasks->p2p;
    insert_task(t->kind == HKI_TASK_RECV ? &p2p->receives : &p2p->sends, t, (uint32_t)t->tag);
    if (hki_dependency_events_done(t))
        start_or_block(t);
    else
        make_ready(t);
}

void hki_p2p_unblock(hk_request *finished)
{
    for (hk_request *t = finished->blocked; t; t = t->queue)
        make_ready(t);
}

/* ---- Incoming */

static void corrupt(hki_tasks *tasks, uint32_t from)
{
    hki_record_fault(tasks, HK_CORRUPT, from, NULL);
}

/* false: no memory to keep it. It stays on its lane and is read again later. */
static bool announced(hki_tasks *tasks, uint32_t from, const header *h, const uint8_t *payload,
                      size_t n)
{
    hki_announcement here = {.from = from,
                             .id = h->id,
                             .tag = h->tag,
                             .dtype = h->dtype,
                             .bytes = h->bytes};
    if (n > EAGER || (h->bytes <= EAGER ? n != h->bytes : n != 0) || h->dtype >= HK_DTYPES) {
        corrupt(tasks, from);
        return true;
    }
    memcpy(here.payload, payload, n);
    if (try_match_new(tasks, &here) || hki_stopped(tasks)) return true;
    hki_announcement *a = tasks->p2p.free;
    if (a)
        tasks->p2p.free = a->next;
    else if (!(a = hki_alloc(sizeof *a)))
        return false;
    *a = here;
    hki_tree_insert(&tasks->p2p.waiting, &a->node, key_of((uint32_t)a->tag, from),
                    ++tasks->p2p.arrivals, 0);
    return true;
}

static void granted(hki_tasks *tasks, uint32_t from, uint32_t id)
{
    hk_request *t = find_task(tasks->p2p.announced, id, from);
    if (!t) return corrupt(tasks, from);
    hki_tree_remove(&tasks->p2p.announced, &t->match_node);
    t->p2p = HKI_P2P_MOVING;
    if (t->in_bytes > EAGER) return enqueue(t);
    t->moved = t->in_bytes;
    hki_task_finish(t, HK_OK);
}

static void arrived(hki_tasks *tasks, uint32_t from, uint32_t id, const uint8_t *payload, size_t n)
{
    hk_request *t = find_task(tasks->p2p.granted, id, from);
    if (!t || n == 0 || n > t->out_bytes - t->moved) return corrupt(tasks, from);
    hki_copy(t->out + t->moved, payload, n);
    t->moved += n;
    if (t->moved < t->out_bytes) return;
    hki_tree_remove(&tasks->p2p.granted, &t->match_node);
    hki_task_finish(t, HK_OK);
}

static void take(hki_tasks *tasks, uint32_t from)
{
    hki_port *p = port_of(tasks);
    hki_msg m;
    header h;
    while (!hki_stopped(tasks)) {
        const hki_go go = p->ops->peek(p, from, &m);
        if (go == HKI_NOT_YET) return;
        if (go == HKI_BROKEN) return hki_record_fault(tasks, p->status, p->culprit, tasks->first);
        if (m.bytes < sizeof h || ((m.fingerprint ^ lane_fingerprint(tasks)) & m.mask)) {
            hki_board *b = hki_routes_board(tasks->routes, from);
            if (b->ops->gone(b, from, 0) == HK_PEER_LEFT) return; /* its memory is another's */
            return corrupt(tasks, from);
        }
        memcpy(&h, m.data, sizeof h);
        const uint8_t *payload = (const uint8_t *)m.data + sizeof h;
        const size_t n = m.bytes - sizeof h;
        bool taken = true;
        if (h.kind == ANNOUNCE)
            taken = announced(tasks, from, &h, payload, n);
        else if (h.kind == GRANT)
            granted(tasks, from, h.id);
        else if (h.kind == DATA)
            arrived(tasks, from, h.id, payload, n);
        else
            corrupt(tasks, from);
        if (!taken) return;
        p->ops->release(p, from);
        tasks->engine->progress++;
    }
}

/* ---- Outgoing */

/* These two serve the head of a send queue. They return false if its lane is full. */
static bool advance_send(hki_tasks *tasks, hk_request *t)
{
    const header h = {.kind = t->p2p == HKI_P2P_CLEAR ? ANNOUNCE : DATA,
                      .id = t->id,
                      .tag = t->tag,
                      .dtype = t->signature->dtype,
                      .bytes = t->in_bytes};
    if (h.kind == ANNOUNCE) {
        if (!put(tasks, t->peer, &h, t->in, t->in_bytes <= EAGER ? t->in_bytes : 0)) return false;
        dequeue(t);
        t->p2p = HKI_P2P_ANNOUNCED;
        insert_task(&tasks->p2p.announced, t, t->id);
        return true;
    }
    while (t->moved < t->in_bytes) {
        const size_t n = hki_min(t->in_bytes - t->moved, port_of(tasks)->slot_bytes - sizeof h);
        if (!put(tasks, t->peer, &h, t->in + t->moved, n)) return false;
        t->moved += n;
    }
    dequeue(t);
    hki_task_finish(t, HK_OK);
    return true;
}

static bool advance_recv(hki_tasks *tasks, hk_request *t)
{
    if (!put(tasks, t->peer, &(header){.kind = GRANT, .id = t->matched_id}, NULL, 0)) return false;
    dequeue(t);
    t->p2p = HKI_P2P_MOVING;
    if (t->moved == t->out_bytes)
        hki_task_finish(t, HK_OK);
    else
        insert_task(&tasks->p2p.granted, t, t->matched_id);
    return true;
}

/* Visits the ready tasks in order. Returns whether one has advanced, which may have made an earlier
 * one ready. */
static bool advance_ready(hki_tasks *tasks)
{
    bool advanced = false;
    for (uint64_t order = 0; !hki_stopped(tasks);) {
        hk_request *t = hki_tree_owner(hki_tree_lower_bound(tasks->p2p.ready, order),
                                       offsetof(hk_request, ready_node));
        if (!t) break;
        if (t->p2p == HKI_P2P_NEW) {
            if (!hki_dependency_events_done(t)) break; /* all later tasks wait too */
            hki_tree_remove(&tasks->p2p.ready, &t->ready_node);
            start_or_block(t);
            advanced = true;
            continue;
        }
        order = t->order + 1;
        advanced |= t->kind == HKI_TASK_SEND ? advance_send(tasks, t) : advance_recv(tasks, t);
    }
    return advanced;
}

/* Is it known that the rank has sent nothing yet? Then its lane need not even be mapped. */
static bool is_silent(const hki_tasks *tasks, uint32_t rank)
{
    const hki_board *b = hki_routes_board(tasks->routes, rank);
    const hki_bulletin *its = b->ops->bulletin(b, rank);
    return its && !atomic_load(&its->sends);
}

void hki_p2p_pump(hki_tasks *tasks)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    for (uint32_t r = 0; r < tasks->routes->shape.ranks && !hki_stopped(tasks); r++)
        if (!is_silent(tasks, r)) take(tasks, r);
    while (tasks->p2p.ready && advance_ready(tasks)) {
    }
}

void hki_p2p_leave(hki_tasks *tasks)
{
    const hki_announcement *a = announcement_of(hki_tree_lower_bound(tasks->p2p.waiting, 0));
    /* The callbacks of what is unfinished may call more. */
    bool more = tasks->calls;
    for (const hk_request *t = tasks->first; t && a && !more; t = t->next)
        more |= t->kind == HKI_TASK_RECV || t->done;
    if (a && !more && !hki_stopped(tasks)) refuse(tasks, HK_PEER_LEFT, NULL, a);
}

bool hki_p2p_open(hki_p2p *p2p, uint32_t ranks)
{
    p2p->queues = hki_alloc(2 * sizeof *p2p->queues * ranks);
    return p2p->queues != NULL;
}

void hki_p2p_forget_tasks(hki_tasks *tasks)
{
    hki_p2p *p2p = &tasks->p2p;
    p2p->receives = p2p->sends = p2p->announced = p2p->granted = p2p->ready = NULL;
    if (p2p->queues) memset(p2p->queues, 0, 2 * sizeof *p2p->queues * tasks->routes->shape.ranks);
}

void hki_p2p_free(hki_p2p *p2p)
{
    HKI_ASSERT(!p2p->open);
    while (p2p->waiting) {
        hki_announcement *a = announcement_of(p2p->waiting);
        hki_tree_remove(&p2p->waiting, &a->node);
        hki_free(a);
    }
    for (hki_announcement *a = p2p->free, *next; a; a = next) {
        next = a->next;
        hki_free(a);
    }
    hki_free(p2p->queues);
}
