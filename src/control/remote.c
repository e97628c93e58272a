/* SPDX-License-Identifier: Apache-2.0
 * Opens and closes the control plane between hosts, and dispatches what its connections deliver. */
#include "control/remote.h"

#include "control/query.h"
#include "net/tcp/tcp_address.h"
#include "os/os.h"
#include "os/tcp_info.h"

#include <stdio.h>

#define SETUP_RETRY_US 1000 /* between two questions whether a peer has the communicator */

static void on_greeted(hki_link *l)
{
    hki_control *t = hki_link_control(l);
    hki_remote_job *job = hki_tcp_job(l->comm);
    const uint32_t process = hki_link_process(l);
    hki_remote_process *p = &job->tcp.processes[process];
    const bool is_control = hki_link_is_control(l);
    t->round_trip_us = hki_max(t->round_trip_us, hki_tcp_least_rtt_us(l->fd));
    /* Without a handshake, a proxy may have accepted it in place of a process that has ended. */
    const bool is_proven = l->state == HKI_UP || (job->tcp.job && job->tcp.job->name);
    const bool is_believed = is_proven || p->state != HKI_PROCESS_REFUSED;
    const bool is_back = is_control && is_proven && p->state == HKI_PROCESS_REFUSED;
    if (is_back) p->refusals_are_final = !hki_job_is_remote(job, process);
    if ((l->out && is_believed) || is_back) hki_job_set_state(job, process, HKI_PROCESS_OPEN);
    if (l->is_reverse) hki_query_hide(job, process);
    if (is_control && l->state == HKI_UP && l->out) p->reset_us = 0;
    if (is_control && l->state == HKI_UP) hki_bootstrap_link_end(p, HKI_BOOTSTRAP_UNNEEDED, 0);
    if (is_proven) p->unannounced = false;
    /* What an earlier connection took may be lost. */
    for (hki_remote *c = job->groups; c && is_control && p->has_broken; c = c->next) {
        const uint32_t rank = hki_remote_rank_of(c, process);
        if (rank == c->tcp.shape.ranks) continue;
        c->others[rank].told_end = false;
        c->others[rank].told = 0;
    }
    hki_remote_send_end(l);
}

/* A control link belongs to every communicator that has its peer. */
static void on_corrupt(const hki_link *l)
{
    for (hki_remote *c = hki_tcp_job(l->comm)->groups; c; c = c->next) {
        const uint32_t rank = hki_remote_rank_of(c, hki_link_process(l));
        if (rank < c->tcp.shape.ranks && (hki_link_is_control(l) || l->comm == &c->tcp))
            hki_remote_record_report(c, &(hki_failure_report){HK_CORRUPT, rank, {0}});
    }
}

static void on_event(hki_link *l, hki_link_event event)
{
    if (!l->comm) return;
    hki_remote_job *job = hki_tcp_job(l->comm);
    hki_remote *c = hki_link_is_control(l) ? NULL : hki_tcp_remote(l->comm);
    switch (event) {
    case HKI_LINK_GREETED:
        on_greeted(l);
        break;
    case HKI_LINK_ANSWERED:
        hki_link_peer(l)->asked_us = 0;
        hki_link_peer(l)->answered_us = hki_now_us();
        break;
    case HKI_LINK_DEFERRED:
        if (c) hki_remote_record_reply(c, l->peer, 0, 0);
        break;
    case HKI_LINK_BROKEN:
        hki_remote_record_break(l);
        break;
    case HKI_LINK_REFUSED:
        hki_job_set_state(job, hki_link_process(l), HKI_PROCESS_REFUSED);
        break;
    case HKI_LINK_REJECTED:
    case HKI_LINK_UNANSWERED:
        hki_hub_on_blocked(l, event == HKI_LINK_REJECTED);
        break;
    case HKI_LINK_EOF:
        if (!l->goodbye && !(c && c->others[l->peer].left))
            hki_remote_record_exit(l->tcp, l->comm->peers[l->peer]->token, false, 0);
        break;
    case HKI_LINK_CORRUPT:
        on_corrupt(l);
        break;
    }
}

static bool on_setup(const hki_board *b, uint32_t rank, const uint8_t message[HKI_SETUP_BYTES])
{
    if (!b->context) return true; /* the transport has left */
    return b->transport->on_setup && b->transport->on_setup(b->context, rank, message);
}

/* Returns false if the frame is invalid. */
static bool on_group_frame(hki_remote *c, uint32_t rank, hki_link *l, const hki_frame *f,
                           const void *payload)
{
    switch (f->kind) {
    case HKI_FRAME_FAIL:
        hki_remote_record_report(c, payload);
        return true;
    case HKI_FRAME_SETUP:
        return on_setup(&c->board, rank, payload);
    case HKI_FRAME_ALIVE:
        hki_remote_on_heartbeat(c, rank, l, f);
        return true;
    case HKI_FRAME_CALL:
        hki_remote_record_call(c, rank, f);
        if (f->extra) c->others[rank].asked = f->seq;
        if (f->extra) c->control->asked = c->asked = true;
        return true;
    case HKI_FRAME_WAIT:
        hki_remote_record_wait(c, rank, f->extra);
        return true;
    case HKI_FRAME_RESET:
        return hki_remote_on_reset(c, rank, l, f);
    case HKI_FRAME_GOODBYE:
        l->goodbye |= l->comm == &c->tcp;
        c->others[rank].has_withdrawn |= f->fingerprint != 0;
        c->others[rank].has_erred |= f->fingerprint == 2;
        hki_remote_record_leave(c, rank);
        return true;
    default:
        return false;
    }
}

/* Passes a frame to the communicator that the last GROUP frame has named. */
static bool route_frame(hki_link *l, const hki_frame *f, const void *payload)
{
    const hki_group_address group = l->group;
    hki_remote *c = hki_tcp_job(l->comm)->groups;
    while (c && c->tcp.shape.uid != group.uid)
        c = c->next;
    if (!c) {
        hki_remote_on_unknown(l, f, payload);
        return true;
    }
    if (group.to != c->tcp.shape.rank || group.from != hki_remote_rank_of(c, l->peer) ||
        group.from == c->tcp.shape.ranks)
        return true; /* its sender is no member, so it cannot affect this one */
    hki_remote_peer *k = &c->others[group.from];
    const bool was_joined = k->joined;
    k->joined |= f->kind != HKI_FRAME_ALIVE || f->extra != HKI_ALIVE_DEFERRED;
    const bool is_valid = on_group_frame(c, group.from, l, f, payload);
    if (k->joined && !was_joined && k->sent_us && l->state == HKI_UP)
        k->told = hki_remote_send_calls(c, group.from, l, k->told, true);
    return is_valid;
}

static bool on_control_frame(hki_link *l, const hki_frame *f, const void *payload)
{
    hki_remote_job *job = hki_tcp_job(l->comm);
    job->tcp.processes[l->peer].asked_us = 0; /* this link is read at once, so its sender lives */
    if (f->kind == HKI_FRAME_CONNECT_BACK || f->kind == HKI_FRAME_PROCESS)
        return hki_hub_on_frame(l, f);
    if (f->kind == HKI_FRAME_GROUP) {
        l->group = (hki_group_address){f->seq, (uint32_t)f->fingerprint,
                                       (uint32_t)(f->fingerprint >> 32)};
    } else if (f->kind == HKI_FRAME_PATH) {
        hki_remote_on_path(hki_link_control(l), payload);
    } else if (f->kind == HKI_FRAME_GOODBYE && !l->group.uid) {
        l->goodbye = true;
        hki_job_set_state(job, l->peer, HKI_PROCESS_LEFT);
    } else if (f->kind != HKI_FRAME_CALL || f->seq) { /* an empty one only tests the path */
        return route_frame(l, f, payload);
    }
    return true;
}

static void on_frame(hki_link *l, const hki_frame *f, const void *payload)
{
    const bool is_control = hki_link_is_control(l);
    if (f->kind == HKI_FRAME_DATA && !is_control)
        return hki_remote_record_call(hki_tcp_remote(l->comm), l->peer, f);
    l->tcp->end.news |= f->kind == HKI_FRAME_FAIL || f->kind == HKI_FRAME_CALL;
    if (f->kind == HKI_FRAME_GOODBYE && f->extra)
        hki_remote_record_exit(l->tcp, l->comm->peers[l->peer]->token, true, (uint8_t)f->seq);
    else if (is_control ? !on_control_frame(l, f, payload)
                        : !on_group_frame(hki_tcp_remote(l->comm), l->peer, l, f, payload))
        on_corrupt(l);
}

/* ---- Per process */

static void on_query(hki_tcp *t, int fd, const hki_hello *hello, const hki_noise_keys *keys)
{
    hki_query_reply(t->end.recorder, fd, hello->index, hello->uid, keys);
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

static void forget_job(hki_end *end, const hki_job *key)
{
    hki_remote_job *job = ((hki_control *)end)->jobs;
    while (job && job->tcp.job != key)
        job = job->next;
    if (job) hki_job_leave(job);
}

static void close_end(hki_end *end)
{
    while (((hki_control *)end)->jobs)
        hki_job_leave(((hki_control *)end)->jobs);
    hki_tcp_close((hki_tcp *)end);
    hki_free(end);
}

static void forked(hki_end *end)
{
    for (const hki_remote_job *job = ((hki_control *)end)->jobs; job; job = job->next)
        for (uint32_t p = 0; p < job->tcp.shape.ranks; p++)
            if (job->tcp.processes[p].has_bootstrap) hki_close(job->tcp.processes[p].bootstrap_fd);
    hki_tcp_forked((hki_tcp *)end);
}

static void announce_exit(hki_end *end, uint8_t code)
{
    hki_control *t = (hki_control *)end;
    for (hki_tcp_comm *c = t->tcp.comms; c; c = c->next)
        if (c != c->control) hki_remote_send_counts(hki_tcp_remote(c), UINT64_MAX);
    t->exits = true;
    t->exit_code = code;
    for (hki_link *l = t->tcp.links; l; l = l->next)
        if (l->comm) hki_remote_send_end(l);
    for (hki_remote_job *job = t->jobs; job; job = job->next)
        for (uint32_t p = 0; p < job->tcp.shape.ranks; p++)
            hki_bootstrap_link_end(&job->tcp.processes[p], HKI_BOOTSTRAP_EXITS, code);
}

static bool progress(hki_end *end)
{
    hki_control *t = (hki_control *)end;
    const bool moved = hki_tcp_progress(&t->tcp);
    if (HKI_UNLIKELY(t->asked)) hki_remote_answer_calls(t);
    return moved;
}

const hki_end_ops hki_control_plane = {.open = open_end,
                                       .close = close_end,
                                       .forked = forked,
                                       .forget_job = forget_job,
                                       .announce_exit = announce_exit,
                                       .progress = progress};

/* ---- Per communicator */

static void say_goodbye(hki_remote *c, uint32_t rank, hki_link *l, uint64_t told)
{
    if (!hki_link_takes_notes(l)) return;
    hki_remote_send_calls(c, rank, l, told, false); /* a straggler learns which call was the last */
    const hki_frame goodbye = {.kind = HKI_FRAME_GOODBYE,
                               .fingerprint = (uint64_t)c->board.withdraws << c->board.has_erred};
    hki_remote_note(c, rank, l, &goodbye, NULL);
}

static void leave(hki_board *b)
{
    hki_remote *c = hki_remote_of(b);
    hki_control *t = c->control;
    hki_remote_send_counts(c, UINT64_MAX);
    for (hki_link *l = t->tcp.links; l; l = l->next)
        if (l->comm == &c->tcp) say_goodbye(c, l->peer, l, 0);
    for (uint32_t r = 0; c->others && r < c->tcp.shape.ranks; r++) {
        const hki_remote_peer *k = &c->others[r];
        if ((k->joined || k->sent_us || b->withdraws) && !k->left)
            say_goodbye(c, r, hki_remote_link(c, r), k->told);
    }
    hki_tcp_flush(&c->tcp);
    t->ended[t->nended++ % HKI_ENDED] = (hki_stored_report){c->tcp.shape.uid, c->tcp.shape.rank,
                                                            c->told};
    c->job->tcp.failed = false;
    for (hki_remote **at = &c->job->groups; *at;) {
        c->job->tcp.failed |= *at != c && (*at)->tcp.failed;
        if (*at == c)
            *at = c->next;
        else
            at = &(*at)->next;
    }
    hki_tcp_leave(&c->tcp);
    hki_free(c->others);
    hki_free(c);
}

static bool alarmed(hki_board *b)
{
    hki_failure_report n;
    progress(&hki_remote_of(b)->control->tcp.end);
    return hki_remote_failed(b, &n, 0);
}

/* Only the messages of TCP tell. */
static uint64_t overtaker(hki_board *b, uint32_t rank)
{
    return b->transport == &hki_transport_tcp ? hki_remote_of(b)->others[rank].overtaker
                                              : UINT64_MAX;
}

static unsigned status(hki_board *b, uint32_t rank, uint64_t now_us)
{
    const hki_remote *c = hki_remote_of(b);
    const hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    const hki_link *l = p->reset_us ? hki_remote_link(c, rank) : NULL;
    unsigned flags = p->exits ? HKI_EXITS | p->exit_code : 0;
    if (c->others[rank].lost_us || p->state == HKI_PROCESS_REFUSED) flags |= HKI_HAS_ENDED;
    if (c->others[rank].has_withdrawn) flags |= HKI_HAS_WITHDRAWN;
    if (c->others[rank].has_erred) flags |= HKI_HAS_ERRED;
    if (p->unannounced) flags |= HKI_IS_UNANNOUNCED;
    if (c->others[rank].disconnected) flags |= HKI_IS_DISCONNECTED;
    if (p->reset_us && (!l || l->state == HKI_DIALING || l->state == HKI_CLOSED))
        flags |= HKI_IS_RECONNECTING;
    if (p->state == HKI_PROCESS_REFUSING || p->state == HKI_PROCESS_REFUSED)
        flags |= HKI_IS_REFUSING;
    if (p->state == HKI_PROCESS_BLOCKED) flags |= HKI_IS_BLOCKED | HKI_STAYS_BLOCKED;
    return flags | (hki_hub_awaits_connection(c->job, p, now_us) ? HKI_IS_BLOCKED : 0);
}

static uint32_t undelivered(hki_board *b)
{
    for (uint32_t r = 0; b->transport->undelivered && r < hki_remote_of(b)->tcp.shape.ranks; r++)
        if (!hki_board_has_ended(b, r) && b->transport->undelivered(b->context, r)) return r;
    return UINT32_MAX;
}

/* Only a link that this rank has dialed is reliable: the peer may abandon one of its own. And the
 * peer must have the communicator, since the message is not repeated. */
static bool send_setup(hki_board *b, uint32_t rank, const uint8_t message[HKI_SETUP_BYTES])
{
    hki_remote *c = hki_remote_of(b);
    hki_remote_peer *k = &c->others[rank];
    hki_link *l = hki_remote_dial(c, rank);
    const uint64_t now_us = hki_now_us();
    if (l && hki_no_descriptor(l->fd)) hki_tcp_starved(&c->tcp);
    if (!l || !l->out || l->state != HKI_UP) return false;
    if (k->joined) {
        k->setup_us = now_us;
        return hki_remote_note(c, rank, l, &(hki_frame){.kind = HKI_FRAME_SETUP}, message);
    }
    if (now_us > k->sent_us + (k->answered_us >= k->sent_us ? SETUP_RETRY_US : HKI_REST_US))
        hki_remote_request_heartbeat(c, rank, l, now_us);
    return false;
}

static bool connect_to(hki_board *b, uint32_t rank)
{
    const hki_remote *c = hki_remote_of(b);
    if (!hki_tcp_process(&c->tcp, rank)->address) hki_remote_dial(c, rank);
    return hki_tcp_process(&c->tcp, rank)->address != 0;
}

/* A peer drops the records until it has the communicator. */
static void tell_calls(hki_board *b, uint32_t rank)
{
    hki_remote *c = hki_remote_of(b);
    hki_remote_peer *k = &c->others[rank];
    hki_link *l = k->left || k->lost_us ? NULL : hki_remote_dial(c, rank);
    if (!l || l->state != HKI_UP) return;
    const uint64_t told = hki_remote_send_calls(c, rank, l, k->told, false);
    if (k->joined) k->told = told;
}

static uint32_t round_trip_us(hki_board *b, uint32_t rank)
{
    const hki_link *l = hki_remote_link(hki_remote_of(b), rank);
    return l && l->fd >= 0 ? hki_tcp_least_rtt_us(l->fd) : 0;
}

static bool explain_unconnected(hki_board *b, uint32_t rank, char text[HKI_DIAL_TEXT])
{
    const hki_remote *c = hki_remote_of(b);
    const hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    if (!hki_tcp_explain_unconnected(&c->tcp, rank, text)) return false;
    if (p->state == HKI_PROCESS_BLOCKED && !p->confirmed_us && !p->is_hidden)
        hki_append(&(hki_writer){text, HKI_DIAL_TEXT, strlen(text)}, ". Or that rank has ended");
    return true;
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
                                  .status = status,
                                  .overtaker = overtaker,
                                  .connect = connect_to,
                                  .tell_calls = tell_calls,
                                  .reaches_all = hki_remote_reaches_all,
                                  .explain_unconnected = explain_unconnected};

uint64_t hki_control_round_trip_us(hki_board *remote)
{
    return remote && remote->ops == &ops ? hki_remote_of(remote)->control->round_trip_us : 0;
}

void hki_control_exclude(hki_board *remote, uint64_t token)
{
    if (remote && remote->ops == &ops) hki_remote_exclude(hki_remote_of(remote)->control, token);
}

void hki_control_keep_bootstrap(hki_board *remote, uint32_t rank, int fd, hki_seal *seal)
{
    const hki_remote *c = hki_remote_of(remote);
    hki_remote_process *p = hki_tcp_process(&c->tcp, rank);
    const hki_link *l = hki_remote_link(c, rank);
    p->has_bootstrap = true;
    p->bootstrap_fd = fd;
    p->bootstrap_seal = seal;
    if ((l && l->state == HKI_UP) || !hki_tcp_has_spare_descriptors())
        hki_bootstrap_link_end(p, HKI_BOOTSTRAP_UNNEEDED, 0);
}

void hki_control_set_shape(hki_board *remote, const hki_shape *shape)
{
    hki_remote_of(remote)->tcp.shape = *shape;
}

/* Takes over what the job has learned before the communicator existed. */
static void add_to_job(hki_remote *c)
{
    hki_remote_job *job = c->job;
    c->next = job->groups;
    job->groups = c;
    for (uint32_t r = 0; r < c->tcp.shape.ranks; r++)
        if (hki_tcp_process(&c->tcp, r)->state == HKI_PROCESS_LEFT) hki_remote_record_leave(c, r);
    for (uint32_t i = 0; i < job->nearly && i < HKI_EARLY_REPORTS; i++)
        if (job->early[i].uid == c->tcp.shape.uid &&
            hki_remote_rank_of(c, job->early[i].rank) < c->tcp.shape.ranks)
            hki_remote_record_report(c, &job->early[i].failure_report);
}

hki_board *hki_control_join_remote(const hki_joining *j, hki_end *control, hki_bulletin *own)
{
    bool is_new;
    hki_remote_job *job = hki_job_join((hki_control *)control, j, &is_new);
    hki_remote *c = job ? hki_alloc(sizeof *c) : NULL;
    if (!c) return NULL;
    c->board = (hki_board){&ops, own, &hki_transport_tcp, &c->tcp, false, false};
    c->control = (hki_control *)control;
    c->job = job;
    c->tcp = (hki_tcp_comm){.tcp = &c->control->tcp, .control = &job->tcp, .shape = *j->shape};
    c->tcp.peers = j->peers;
    c->tcp.processes = job->tcp.processes;
    c->others = hki_alloc(j->shape->ranks * sizeof *c->others);
    if (c->others) add_to_job(c);
    if (!c->others || !hki_tcp_join(&c->tcp, j)) {
        leave(&c->board);
        return NULL;
    }
    if (is_new) hki_hub_open(job);
    return &c->board;
}
