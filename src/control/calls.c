/* SPDX-License-Identifier: Apache-2.0
 * Exchanges call records and wait states with ranks on other hosts. */
#include "control/remote.h"

#include "os/os.h"

/* In the sequence number of a data frame, the higher bits hold the lower ones of `overtaker`, with
 * the lowest bit set unless that is 0. */
#define SEQ_BITS 40
#define SEQ_MASK ((UINT64_C(1) << SEQ_BITS) - 1)

/* ask: the peer shall tell its own calls, once it has entered the same. */
uint64_t hki_remote_send_calls(hki_remote *c, uint32_t rank, hki_link *l, uint64_t told, bool ask)
{
    hki_bulletin *own = c->board.bulletin;
    const uint64_t entered = atomic_load(&own->entered);
    HKI_DEBUG_ASSERT(told <= entered);
    if (entered - told > HKI_KNOWN) told = entered - HKI_KNOWN;
    while (told < entered) {
        hki_call_record r;
        if (!hki_bulletin_entered(own, c->tcp.shape.uid, ++told, &r)) continue;
        hki_frame f = {.kind = HKI_FRAME_CALL,
                       .seq = r.seq,
                       .fingerprint = r.fingerprint,
                       .extra = ask};
        memcpy(f.signature, r.body, sizeof f.signature);
        hki_remote_note(c, rank, l, &f, NULL);
    }
    return told;
}

/* Returns a control link to rank that is up. A note on a data link would reset it if the rank has
 * exited, and discard what its kernel has yet to deliver. */
static hki_link *up(const hki_remote *c, uint32_t rank)
{
    hki_link *l = hki_remote_link(c, rank);
    return l && l->state == HKI_UP ? l : NULL;
}

/* Who asks hears at once what it has not been told yet, and again until this rank has entered the
 * call in question. */
static void answer_calls(hki_remote *c)
{
    c->asked = false;
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        hki_remote_peer *k = &c->others[r];
        hki_link *l = k->asked ? up(c, r) : NULL;
        if (l) k->told = hki_remote_send_calls(c, r, l, k->told, false);
        if (!l || k->told >= k->asked) k->asked = 0;
        c->asked |= k->asked != 0;
    }
}

void hki_remote_answer_calls(hki_control *t)
{
    t->asked = false;
    for (hki_remote_job *job = t->jobs; job; job = job->next)
        for (hki_remote *c = job->groups; c; c = c->next) {
            if (c->asked) answer_calls(c);
            t->asked |= c->asked;
        }
}

/* The call a message belongs to, for reports at the other end. */
void hki_remote_describe_call(const hki_tcp_comm *c, hki_frame *f)
{
    const hki_bulletin *own = hki_tcp_remote(c)->board.bulletin;
    const uint64_t entered = atomic_load_explicit(&own->entered, memory_order_relaxed);
    const uint64_t overtaker = atomic_load_explicit(&own->overtaker, memory_order_relaxed);
    f->seq = overtaker ? (overtaker << 1 | 1) << SEQ_BITS : 0;
    for (uint64_t k = 0; k < HKI_KNOWN && k < entered; k++) {
        const hki_call_record *r = &own->records[(entered - k) % HKI_RECORDS];
        if (r->fingerprint != f->fingerprint) continue;
        f->seq |= r->seq & SEQ_MASK;
        memcpy(f->signature, r->body, sizeof f->signature);
        return;
    }
}

/* Returns the call with those low bits that is nearest to this rank's last one. */
static uint64_t overtaker_of(const hki_remote *c, const hki_frame *f)
{
    const uint64_t entered = atomic_load(&c->board.bulletin->entered);
    const int64_t ahead = (int64_t)(((f->seq >> (SEQ_BITS + 1)) - entered) << (SEQ_BITS + 1));
    return entered + (uint64_t)(ahead >> (SEQ_BITS + 1));
}

void hki_remote_record_call(hki_remote *c, uint32_t peer, const hki_frame *f)
{
    hki_remote_peer *k = &c->others[peer];
    const uint64_t seq = f->seq & SEQ_MASK;
    if (HKI_UNLIKELY(f->seq != seq)) k->overtaker = hki_max(k->overtaker, overtaker_of(c, f));
    if (!seq) return;
    hki_call_record *r = &k->known[seq % HKI_KNOWN];
    if (r->seq > seq) return;
    r->seq = seq;
    r->fingerprint = f->fingerprint;
    memcpy(r->body, f->signature, sizeof f->signature);
}

bool hki_remote_entered(hki_board *b, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    *r = hki_remote_of(b)->others[rank].known[seq % HKI_KNOWN];
    return r->seq == seq;
}

bool hki_remote_calls(hki_board *b, uint32_t rank, uint64_t *entered, uint64_t *finished)
{
    const hki_remote *c = hki_remote_of(b);
    const hki_remote_peer *k = &c->others[rank];
    *entered = k->entered;
    *finished = k->finished;
    for (uint32_t i = 0; i < HKI_KNOWN; i++)
        *entered = hki_max(*entered, c->others[rank].known[i].seq);
    /* The last answer of a rank that has ended is stale, unless it has missed a message. */
    if (k->lost_us || hki_remote_refused_us(c, rank))
        return b->transport->dropped && b->transport->dropped(b->context, rank);
    return k->answered_us > k->since_us;
}

void hki_remote_send_wait(hki_board *b, uint32_t waiting_for, uint64_t now_us)
{
    hki_remote *c = hki_remote_of(b);
    if (waiting_for == c->told_wait_for && now_us - c->told_wait_us < HKI_WAIT_REPEAT_US) return;
    c->told_wait_us = now_us;
    c->told_wait_for = waiting_for;
    const hki_frame f = {.kind = HKI_FRAME_WAIT,
                         .seq = atomic_load(&b->bulletin->entered),
                         .extra = waiting_for};
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++) {
        /* Connections accumulate, so in a large job only the peers that monitor this rank are told.
         */
        const bool wanted = c->tcp.shape.ranks <= HKI_FULL_RATE_PEERS ||
                            now_us < c->others[r].requested_us + HKI_REST_US;
        hki_link *l = wanted && c->others[r].joined ? up(c, r) : NULL;
        if (l) hki_remote_note(c, r, l, &f, NULL);
    }
}

void hki_remote_record_wait(hki_remote *c, uint32_t peer, uint32_t waiting_for)
{
    const uint32_t ranks = c->tcp.shape.ranks, own = c->tcp.shape.rank;
    c->others[peer].waits_us = hki_now_us();
    c->others[peer].waiting_for = waiting_for;
    /* Ranks that share memory send each other no heartbeats. */
    if (waiting_for >= ranks || c->tcp.peers[peer]->group == c->tcp.peers[waiting_for]->group)
        return;
    /* The order rules out a cycle of ranks that rely on each other. */
    if ((waiting_for + ranks - peer) % ranks < (waiting_for + ranks - own) % ranks)
        c->others[waiting_for].delegated_us = c->others[peer].waits_us;
}

uint64_t hki_remote_waits(hki_board *b, uint32_t rank, uint64_t now_us, uint32_t *waiting_for)
{
    hki_remote_peer *k = &hki_remote_of(b)->others[rank];
    *waiting_for = k->waiting_for;
    if (now_us >= k->waits_us + 3 * HKI_WAIT_REPEAT_US) return 0;
    k->followed_us = now_us;
    return k->waits_us;
}
