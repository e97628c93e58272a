/* SPDX-License-Identifier: Apache-2.0
 * The control links of a job, and the state of the processes at their other ends. */
#include "control/remote.h"

#include "net/tcp/tcp_address.h"
#include "os/os.h"

#include <errno.h>

#define REPORT_US 20000   /* between two attempts to connect while a failure report waits */
#define PROXY_US 2000000  /* without a reply, until closed connections count as refused */
#define AT_ONCE_US 500000 /* less than a proxy's timeouts */
#define SETUP_US 3000000  /* in which a setup message may still be unread */

static void free_job(hki_remote_job *job)
{
    hki_tcp_leave(&job->tcp);
    hki_free(job->tcp.processes);
    hki_free(job->peers);
    hki_free(job->peer);
    hki_free(job);
}

/* The first communicator has all processes. They are copied, since it may be the first to end. */
hki_remote_job *hki_job_join(hki_control *t, const hki_joining *j, bool *is_new)
{
    hki_remote_job *job = t->jobs;
    while (job && job->tcp.job != j->job)
        job = job->next;
    *is_new = !job;
    if (job || !(job = hki_alloc(sizeof *job))) return job;
    const uint32_t n = j->shape->ranks;
    job->tcp = (hki_tcp_comm){.tcp = &t->tcp, .control = &job->tcp};
    job->tcp.shape =
        (hki_shape){.uid = ~j->shape->uid, .ranks = n, .rank = j->shape->rank, .slots = 1};
    job->tcp.processes = hki_alloc(n * sizeof *job->tcp.processes);
    job->peer = hki_alloc_unset(n * sizeof *job->peer);
    job->peers = hki_alloc(n * sizeof(hki_peer *));
    const bool has_memory = job->tcp.processes && job->peer && job->peers;
    for (uint32_t p = 0; has_memory && p < n; p++) {
        HKI_ASSERT(j->peers[p]->process == p);
        job->peer[p] = *j->peers[p];
        job->peers[p] = &job->peer[p];
    }
    const hki_joining all = {.job = j->job, .peers = job->peers};
    if (!has_memory || !hki_tcp_join(&job->tcp, &all)) {
        free_job(job);
        return NULL;
    }
    for (uint32_t p = 0; p < n; p++)
        job->tcp.processes[p].refusals_are_final = !hki_job_is_remote(job, p);
    job->next = t->jobs;
    return t->jobs = job;
}

void hki_job_leave(hki_remote_job *job)
{
    HKI_ASSERT(!job->groups);
    hki_control *t = hki_job_control(job);
    for (hki_link *l = t->tcp.links; l; l = l->next)
        if (l->comm == &job->tcp && hki_link_takes_notes(l))
            hki_group_note(l, (hki_group_address){0}, &(hki_frame){.kind = HKI_FRAME_GOODBYE},
                           NULL);
    hki_tcp_flush(&job->tcp);
    for (uint32_t p = 0; p < job->tcp.shape.ranks; p++)
        hki_bootstrap_link_end(&job->tcp.processes[p], HKI_BOOTSTRAP_LEFT, 0);
    t->ended[t->nended++ % HKI_ENDED] = (hki_stored_report){.uid = job->tcp.shape.uid,
                                                            .rank = job->tcp.shape.rank};
    hki_remote_job **at = &t->jobs;
    while (*at != job)
        at = &(*at)->next;
    *at = job->next;
    free_job(job);
}

uint32_t hki_remote_rank_of(const hki_remote *c, uint32_t process)
{
    const uint32_t ranks = c->tcp.shape.ranks;
    if (process < ranks && c->tcp.peers[process]->process == process) return process;
    uint32_t rank = 0;
    while (rank < ranks && c->tcp.peers[rank]->process != process)
        rank++;
    return rank;
}

/* ---- Links */

hki_link *hki_job_link(const hki_remote_job *job, uint32_t process)
{
    const size_t at = hki_tcp_at(&job->tcp, 0, process, 0);
    hki_link *out = job->tcp.out[at], *in = job->tcp.in[at];
    return (!out || out->state != HKI_UP) && in && in->state == HKI_UP ? in : out;
}

/* Returns whether the process has left a communicator of any job. */
static bool has_left_one(const hki_control *t, uint64_t token)
{
    for (const hki_remote_job *job = t->jobs; job; job = job->next)
        for (const hki_remote *c = job->groups; c; c = c->next)
            for (uint32_t r = 0; r < c->tcp.shape.ranks; r++)
                if (c->tcp.peers[r]->token == token && c->others[r].left) return true;
    return false;
}

/* A proxy accepts a connection to a closed port, and closes it at once. So does a process that has
 * too many unauthenticated ones, which is why this needs another sign of its end. */
static bool is_refused_by_proxy(const hki_remote_job *job, const hki_link *l)
{
    const hki_peer *peer = job->peers[l->peer];
    const uint64_t now_us = hki_now_us();
    const hki_remote_process *p = hki_job_silent(job, l->peer, now_us);
    return p && now_us > p->asked_us + PROXY_US && l->state == HKI_DIALING && !l->is_reverse &&
           l->dialer.first_error == EPROTO && l->dialer.attempts > 1 &&
           now_us < l->since_us + AT_ONCE_US && hki_peer_known_address(peer) &&
           (p->has_broken || has_left_one(hki_job_control(job), peer->token));
}

/* The sweep repeats a failed attempt after a while. That is too late if the process may have died,
 * and no sweep runs after a failure. */
hki_link *hki_job_dial(hki_remote_job *job, uint32_t process)
{
    const hki_remote_process *p = &job->tcp.processes[process];
    if (p->state == HKI_PROCESS_LEFT) return hki_job_link(job, process);
    hki_link *l = hki_tcp_dial_rank(&job->tcp, process, 0, 0);
    if (l && l->fd < 0 && p->state == HKI_PROCESS_OPEN) {
        const bool report_is_due = job->tcp.failed && hki_now_us() > l->since_us + REPORT_US;
        if (is_refused_by_proxy(job, l))
            hki_job_set_state(job, process, HKI_PROCESS_REFUSED);
        else if (l->state == HKI_CLOSED || p->has_broken || report_is_due)
            hki_tcp_dial_next(l);
    }
    return hki_job_link(job, process);
}

/* A proxy may close only the accepted end, and then discard all that the dialer sends. */
void hki_job_notify_dialers(hki_remote_job *job, uint64_t now_us)
{
    for (uint32_t p = 0; job->has_broken && p < job->tcp.shape.ranks; p++) {
        hki_link *in = job->tcp.in[hki_tcp_at(&job->tcp, 0, p, 0)];
        if (!in || in->fd >= 0 || in->goodbye || in->notified_us) continue;
        hki_link *out = hki_job_link(job, p);
        const hki_frame f = {.kind = HKI_FRAME_PROCESS,
                             .seq = job->tcp.shape.rank,
                             .fingerprint = in->hello.serial,
                             .extra = HKI_PROCESS_HAS_LOST_LINK};
        if (out && out->state == HKI_UP && hki_link_note(out, &f, NULL)) in->notified_us = now_us;
    }
}

bool hki_job_on_lost_link(const hki_link *from, const hki_frame *f)
{
    hki_link *out = from->comm->out[hki_tcp_at(from->comm, 0, from->peer, 0)];
    if (out && out != from && out->state == HKI_UP && out->hello.serial == f->fingerprint)
        hki_link_reset(out);
    return f->seq == from->peer;
}

bool hki_group_note(hki_link *l, hki_group_address group, const hki_frame *f, const void *payload)
{
    const hki_frame select = {.kind = HKI_FRAME_GROUP,
                              .seq = group.uid,
                              .fingerprint = (uint64_t)group.to << 32 | group.from};
    if (l->sent_uid != group.uid) {
        l->sent_uid = group.uid; /* first: a write that fails reads the link, which may reply */
        if (!hki_link_note(l, &select, NULL)) l->sent_uid = ~group.uid;
        if (l->sent_uid != group.uid) return false;
    }
    return hki_link_note(l, f, payload);
}

bool hki_remote_note(const hki_remote *c, uint32_t rank, hki_link *l, const hki_frame *f,
                     const void *payload)
{
    const hki_group_address group = {c->tcp.shape.uid, c->tcp.shape.rank, rank};
    return l->comm == &c->tcp ? hki_link_note(l, f, payload) : hki_group_note(l, group, f, payload);
}

/* ---- States */

hki_remote_process *hki_job_silent(const hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    hki_remote_process *p = &job->tcp.processes[process];
    if (now_us > p->looked_us + HKI_REST_US) p->asked_us = 0;
    return p->asked_us ? p : NULL;
}

void hki_job_lose(hki_remote_job *job, uint32_t process, uint64_t since_us)
{
    for (hki_remote *c = job->groups; c; c = c->next) {
        const uint32_t rank = hki_remote_rank_of(c, process);
        if (rank < c->tcp.shape.ranks && !c->others[rank].lost_us)
            c->others[rank].lost_us = since_us;
    }
}

void hki_remote_record_leave(hki_remote *c, uint32_t rank)
{
    if (rank >= c->tcp.shape.ranks || c->others[rank].left) return;
    c->others[rank].left = true;
    c->others[rank].lost_us = hki_now_us();
}

void hki_job_set_state(hki_remote_job *job, uint32_t process, hki_reachability state)
{
    hki_remote_process *p = &job->tcp.processes[process];
    if (p->state == HKI_PROCESS_LEFT) return;
    if (p->state != state) p->since_us = hki_now_us();
    p->state = state;
    if (state >= HKI_PROCESS_REFUSED) p->refusals_are_final = true;
    if (state == HKI_PROCESS_REFUSED) hki_job_lose(job, process, p->reset_us);
    for (hki_remote *c = job->groups; c && state == HKI_PROCESS_LEFT; c = c->next)
        hki_remote_record_leave(c, hki_remote_rank_of(c, process));
}

/* An exit also concerns the jobs that have no link to that process. */
void hki_remote_record_exit(const hki_tcp *t, uint64_t token, bool announced, uint8_t code)
{
    for (const hki_remote_job *job = ((const hki_control *)t)->jobs; job; job = job->next)
        for (uint32_t r = 0; r < job->tcp.shape.ranks; r++) {
            hki_remote_process *p = &job->tcp.processes[r];
            if (job->peer[r].token != token) continue;
            p->exits |= announced;
            if (announced) p->exit_code = code;
            p->unannounced |= !announced;
        }
}

/* All control frames but setup messages are repeated. */
static void lose_setup_messages(hki_remote_job *job, uint32_t process, uint64_t now_us)
{
    for (hki_remote *c = job->groups; c; c = c->next) {
        const uint32_t rank = hki_remote_rank_of(c, process);
        hki_remote_peer *k = rank < c->tcp.shape.ranks ? &c->others[rank] : NULL;
        if (k && !k->lost_us && k->setup_us && now_us <= k->setup_us + SETUP_US)
            k->lost_us = now_us;
    }
}

void hki_remote_record_break(const hki_link *l)
{
    if (!l->comm || l->goodbye) return;
    hki_remote_job *job = hki_tcp_job(l->comm);
    hki_remote_process *p = hki_link_peer(l);
    hki_remote *c = hki_link_is_control(l) ? NULL : hki_tcp_remote(l->comm);
    if (p->state == HKI_PROCESS_LEFT || (c && c->others[l->peer].left)) return;
    job->has_broken = p->has_broken = true;
    const uint64_t now_us = hki_now_us();
    if (c ? hki_link_has_messages(l) : !l->is_replaced) {
        p->broken_us = now_us;
        p->redialed_us = 0;
    }
    if (!hki_link_has_messages(l) && !(l->out && l->state == HKI_CLOSED)) return;
    const bool is_broken = c && c->tcp.failed && !atomic_load(&c->board.bulletin->keeps_p2p);
    const bool reopens = !p->exits && (!c || (!is_broken && l->state == HKI_DIALING));
    p->redialed_us = 0;
    if (reopens && now_us > p->reset_us + HKI_GRACE_US) p->reset_us = now_us;
    if (!c) (reopens ? lose_setup_messages : hki_job_lose)(job, l->peer, now_us);
    if (c && !reopens && !c->others[l->peer].lost_us) c->others[l->peer].lost_us = now_us;
}
