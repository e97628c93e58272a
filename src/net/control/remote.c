/* SPDX-License-Identifier: Apache-2.0
 * Opens and closes the control plane between hosts, and dispatches what its connections deliver. */
#include "net/control/remote.h"

#include "net/control/query.h"
#include "net/tcp/tcp_address.h"
#include "net/tcp/tcp_reverse.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <stdio.h>

#define SILENT_US 500000 /* longer than a connection takes between continents */

static void record_report(hki_remote *c, const hki_failure_report *report)
{
    if (!c->heard) c->failure_report = *report;
    c->heard = true;
}

static hki_remote_peer *peer_of(const hki_link *l) { return &hki_link_remote(l)->others[l->peer]; }

static void on_event(hki_link *l, hki_link_event event)
{
    hki_control *t = hki_link_control(l);
    switch (event) {
    case HKI_LINK_GREETED:
        t->round_trip_us = hki_max(t->round_trip_us, hki_tcp_least_rtt_us(l->fd));
        if (l->is_reverse) peer_of(l)->refused_us = 0;
        if (l->out && l->state == HKI_UP && l->channel == hki_tcp_control(l->comm))
            peer_of(l)->reset_us = 0;
        l->comm->peers[l->peer]->unannounced = false;
        hki_remote_send_end(l);
        break;
    case HKI_LINK_ANSWERED:
        hki_silence_end(t, l->hello.token);
        break;
    case HKI_LINK_DEFERRED:
        hki_remote_record_reply(l, 0, 0);
        break;
    case HKI_LINK_BROKEN:
        hki_remote_record_break(l);
        break;
    case HKI_LINK_REFUSED:
        if (!peer_of(l)->refused_us) peer_of(l)->refused_us = hki_now_us();
        if (!peer_of(l)->lost_us) peer_of(l)->lost_us = peer_of(l)->reset_us;
        break;
    case HKI_LINK_EOF:
        if (!peer_of(l)->left && !l->goodbye) hki_remote_record_exit(l, false, 0);
        break;
    case HKI_LINK_CORRUPT:
        record_report(hki_link_remote(l), &(hki_failure_report){HK_CORRUPT, l->peer, {0}});
        break;
    }
}

static void on_setup(hki_link *l, const uint8_t message[HKI_SETUP_BYTES])
{
    const hki_board *b = &hki_link_remote(l)->board;
    if (!b->context) return; /* the transport has left */
    if (!b->transport->on_setup || !b->transport->on_setup(b->context, l->peer, message))
        on_event(l, HKI_LINK_CORRUPT);
}

static void on_frame(hki_link *l, const hki_frame *f, const void *payload)
{
    hki_remote *c = hki_link_remote(l);
    /* What comes on the channel without messages is read at once, so its sender lives. */
    if (l->channel == hki_tcp_control(l->comm))
        hki_silence_end(c->control, l->comm->peers[l->peer]->token);
    l->tcp->end.news |= f->kind == HKI_FRAME_FAIL || f->kind == HKI_FRAME_CALL;
    switch ((hki_frame_kind)f->kind) {
    case HKI_FRAME_DATA:
        hki_remote_record_call(c, l->peer, f);
        break;
    case HKI_FRAME_FAIL:
        record_report(c, payload);
        break;
    case HKI_FRAME_SETUP:
        on_setup(l, payload);
        break;
    case HKI_FRAME_PATH:
        hki_remote_on_path(c->control, payload);
        break;
    case HKI_FRAME_ALIVE:
        hki_remote_on_heartbeat(l, f);
        break;
    case HKI_FRAME_CALL:
        hki_remote_record_call(c, l->peer, f);
        if (f->extra) l->asked = f->seq;
        if (f->extra) c->control->asked = true;
        break;
    case HKI_FRAME_WAIT:
        hki_remote_record_wait(c, l->peer, f->extra);
        break;
    case HKI_FRAME_CONNECT_BACK:
        hki_reverse_offer(l->comm, l->peer);
        break;
    case HKI_FRAME_CLOSE:
        l->goodbye = !l->out;
        break;
    case HKI_FRAME_RESET:
        if (!hki_remote_on_reset(l, f)) on_event(l, HKI_LINK_CORRUPT);
        break;
    case HKI_FRAME_GOODBYE:
        if (f->extra) {
            hki_remote_record_exit(l, true, (uint8_t)f->seq);
        } else {
            l->goodbye = peer_of(l)->left = true;
            peer_of(l)->lost_us = hki_now_us();
        }
        break;
    }
}

/* ---- Per process */

static void on_query(hki_tcp *t, int fd, const hki_hello *hello, const hki_sodium *sodium,
                     const hki_noise_keys *keys)
{
    hki_query_reply(t->end.recorder, fd, hello->index, sodium, keys);
}

static hki_end *open_end(int epoll, uint64_t token, uint32_t rank, bool here, char error[160])
{
    hki_control *t = hki_alloc(sizeof *t);
    if (!t) {
        snprintf(error, 160, "out of memory");
        return NULL;
    }
    t->tcp.end.ops = &hki_control_plane;
    t->tcp.callbacks = (hki_tcp_callbacks){on_event, on_frame, hki_remote_describe_call,
                                           hki_remote_reply_ended, on_query};
    if (hki_tcp_open(&t->tcp, epoll, token, here, error)) return &t->tcp.end;
    hki_free(t);
    return NULL;
}

static void close_end(hki_end *end)
{
    hki_tcp_close((hki_tcp *)end);
    hki_free(end);
}

static void forked(hki_end *end) { hki_tcp_forked((hki_tcp *)end); }

static void announce_exit(hki_end *end, uint8_t code)
{
    hki_control *t = (hki_control *)end;
    for (hki_tcp_comm *c = t->tcp.comms; c; c = c->next)
        hki_remote_send_counts(hki_tcp_remote(c), UINT64_MAX);
    t->exits = true;
    t->exit_code = code;
    for (hki_link *l = t->tcp.links; l; l = l->next)
        if (l->comm) hki_remote_send_end(l);
}

static bool progress(hki_end *end)
{
    hki_control *t = (hki_control *)end;
    const bool moved = hki_tcp_progress(&t->tcp);
    if (HKI_UNLIKELY(t->asked)) hki_remote_answer_calls(t);
    if (HKI_UNLIKELY(t->tcp.parked)) hki_remote_greet_parked(t, hki_now_us());
    return moved;
}

const hki_end_ops hki_control_plane = {.open = open_end,
                                       .close = close_end,
                                       .forked = forked,
                                       .announce_exit = announce_exit,
                                       .progress = progress};

/* ---- Per communicator */

static void leave(hki_board *b)
{
    hki_remote *c = hki_remote_of(b);
    hki_control *t = c->control;
    hki_remote_send_counts(c, UINT64_MAX);
    for (hki_link *l = t->tcp.links; l; l = l->next) {
        if (l->comm != &c->tcp || !hki_link_takes_notes(l)) continue;
        hki_remote_send_calls(l, false); /* a straggler learns which call was the last */
        hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_GOODBYE}, NULL);
    }
    hki_tcp_flush(&c->tcp);
    const uint32_t e = t->nended++ % HKI_ENDED;
    t->ended[e].uid = c->tcp.shape.uid;
    t->ended[e].rank = c->tcp.shape.rank;
    t->ended[e].failure_report = c->told;
    hki_tcp_leave(&c->tcp, hki_remote_keep_listening);
    hki_free(c->others);
    hki_free(c);
}

static bool alarmed(hki_board *b)
{
    hki_failure_report n;
    progress(&hki_remote_of(b)->control->tcp.end);
    return hki_remote_failed(b, &n, 0);
}

static bool has_ended(hki_board *b, uint32_t rank)
{
    const hki_remote_peer *peer = &hki_remote_of(b)->others[rank];
    return peer->lost_us || peer->refused_us;
}

static bool is_reconnecting(hki_board *b, uint32_t rank)
{
    const hki_remote *c = hki_remote_of(b);
    const hki_link *l = c->tcp.out[hki_tcp_at(&c->tcp, hki_tcp_control(&c->tcp), rank, 0)];
    return c->others[rank].reset_us && (!l || l->state == HKI_DIALING || l->state == HKI_CLOSED);
}

static bool is_disconnected(hki_board *b, uint32_t rank)
{
    return hki_remote_of(b)->others[rank].disconnected;
}

static uint32_t undelivered(hki_board *b)
{
    for (uint32_t r = 0; b->transport->undelivered && r < hki_remote_of(b)->tcp.shape.ranks; r++)
        if (!has_ended(b, r) && b->transport->undelivered(b->context, r)) return r;
    return UINT32_MAX;
}

/* Only a link that this rank has dialed is reliable: the peer may abandon one of its own. */
static bool send_setup(hki_board *b, uint32_t rank, const uint8_t message[HKI_SETUP_BYTES])
{
    hki_tcp_comm *c = &hki_remote_of(b)->tcp;
    hki_link *l = hki_tcp_dial_rank(c, rank, hki_tcp_control(c), 0);
    if (l && hki_no_descriptor(l->fd)) hki_tcp_starved(c);
    hki_remote_of(b)->others[rank].setup_us = hki_now_us();
    return l && l->state == HKI_UP &&
           hki_link_note(l, &(hki_frame){.kind = HKI_FRAME_SETUP}, message);
}

static bool connect_to(hki_board *b, uint32_t rank)
{
    hki_remote *c = hki_remote_of(b);
    if (!c->tcp.others[rank].address) hki_remote_link(c, rank);
    return c->tcp.others[rank].address != 0;
}

static uint32_t round_trip_us(hki_board *b, uint32_t rank)
{
    const hki_tcp_comm *c = &hki_remote_of(b)->tcp;
    const hki_link *l = c->out[hki_tcp_at(c, hki_tcp_control(c), rank, 0)];
    return l && l->fd >= 0 ? hki_tcp_least_rtt_us(l->fd) : 0;
}

static bool explain_unconnected(hki_board *b, uint32_t rank, char text[HKI_DIAL_TEXT])
{
    return hki_tcp_explain_unconnected(&hki_remote_of(b)->tcp, rank, text);
}

static const hki_bulletin *bulletin(const hki_board *b, uint32_t rank) { return NULL; }

static const hki_board_ops ops = {.entered = hki_remote_entered,
                                  .calls = hki_remote_calls,
                                  .waits = hki_remote_waits,
                                  .gone = hki_remote_gone,
                                  .presence = hki_remote_presence,
                                  .failed = hki_remote_failed,
                                  .alarmed = alarmed,
                                  .bulletin = bulletin,
                                  .tell_wait = hki_remote_send_wait,
                                  .fail = hki_remote_fail,
                                  .leave = leave,
                                  .undelivered = undelivered,
                                  .send_setup = send_setup,
                                  .round_trip_us = round_trip_us,
                                  .has_ended = has_ended,
                                  .is_reconnecting = is_reconnecting,
                                  .is_disconnected = is_disconnected,
                                  .connect = connect_to,
                                  .explain_unconnected = explain_unconnected};

uint64_t hki_control_round_trip_us(hki_board *remote)
{
    return remote && remote->ops == &ops ? hki_remote_of(remote)->control->round_trip_us : 0;
}

void hki_control_set_shape(hki_board *remote, const hki_shape *shape)
{
    hki_remote_of(remote)->tcp.shape = *shape;
}

void hki_control_dial(hki_board *remote, uint32_t rank, uint32_t channel, uint32_t streams)
{
    hki_tcp_comm *c = &hki_remote_of(remote)->tcp;
    for (uint32_t k = 0; k < streams && (!k || c->tcp->streams_left); k++)
        hki_tcp_dial_rank(c, rank, channel, k);
}

void hki_control_close(hki_board *remote, uint32_t rank)
{
    hki_tcp_comm *c = &hki_remote_of(remote)->tcp;
    hki_link **at = &c->out[hki_tcp_at(c, hki_tcp_control(c), rank, 0)];
    if (!*at || (*at)->state != HKI_UP) return;
    hki_link_note(*at, &(hki_frame){.kind = HKI_FRAME_CLOSE}, NULL);
    hki_link_free(*at);
    *at = NULL;
}

bool hki_control_cannot_connect(hki_board *remote, uint32_t rank)
{
    const hki_link *l = hki_remote_link(hki_remote_of(remote), rank);
    if (!l || hki_now_us() < l->created_us + SILENT_US) return false;
    return l->state == HKI_DIALING || l->attempts > hki_link_addresses(l);
}

void hki_control_connect_back(hki_board *remote, uint32_t rank)
{
    hki_reverse_offer(&hki_remote_of(remote)->tcp, rank);
}

hki_board *hki_control_join_remote(const hki_joining *j, hki_end *control, hki_bulletin *own)
{
    hki_remote *c = hki_alloc(sizeof *c);
    if (!c) return NULL;
    c->board = (hki_board){&ops, own, &hki_transport_tcp, &c->tcp};
    c->control = (hki_control *)control;
    c->tcp = (hki_tcp_comm){.tcp = &c->control->tcp, .shape = *j->shape};
    c->others = hki_alloc(j->shape->ranks * sizeof *c->others);
    if (c->others && hki_tcp_join(&c->tcp, j)) return &c->board;
    leave(&c->board);
    return NULL;
}
