/* SPDX-License-Identifier: Apache-2.0
 * Explains a job whose ranks do not get through their start-up. */
#include "why/cause.h"

#include <string.h>

#define MAX_MISSING_RANK 8192

static bool is_held_up(const flight_rank *r)
{
    return r->record && flight_starting_ns(r->record) >= CAUSE_HANG_NS;
}

/* Returns the rank that has been starting for long, and rather one that knows who is missing. */
static const flight_rank *starting_rank(const flight_job *job)
{
    const flight_rank *found = NULL;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        if (is_held_up(r) && (!found || r->record->header.missing_rank != HK_STATUS_NO_RANK))
            found = r;
    return found;
}

/* A smaller communicator numbers its ranks differently from the job. */
static bool root_misses(const hk_flight_header *h, uint32_t rank)
{
    return h->bootstrap_ns && h->missing_rank == rank && h->bootstrap_ranks >= h->ranks;
}

static bool is_local(const hk_flight *f, uint32_t rank)
{
    return !f->ncomms && rank - f->header.first_local_rank < f->header.local_ranks;
}

/* Returns whether other hosts could connect to an address. */
static bool is_routable(const char *address)
{
    const char *port = strrchr(address, ':');
    return port && port[1] && !port[1 + strspn(port + 1, "0123456789")] &&
           strstr(address, "127.") != address && strstr(address, "[::1]") != address &&
           strstr(address, "localhost") != address;
}

/* A rank without a record may have tried in vain, unless its record would have to be here. */
static bool is_late(const hk_flight *waiter, const flight_rank *r)
{
    const hk_flight_header *h = &waiter->header;
    const hk_flight_bootstrap *b = &waiter->history.bootstrap;
    const hk_flight *f = r->record;
    if (f)
        return root_misses(h, r->rank) && !f->header.bootstrap_ns &&
               (f->ncomms || !f->header.stage_ns);
    if (root_misses(h, r->rank) && *b->error) return false; /* it may have been refused */
    return is_local(waiter, r->rank) ||
           (root_misses(h, r->rank) && !*h->stage && !is_routable(b->listens));
}

/* Returns a long creation of a group, and rather that of its root, or NULL. */
static const hk_flight_comm *find_creation(const flight_job *job, const flight_rank **creator)
{
    const hk_flight_comm *found = NULL;
    for (const flight_rank *r = job->ranks; r < job->ranks + job->n; r++)
        for (uint32_t k = 0; r->record && !r->record->header.stage_ns && k < r->record->ncomms;
             k++) {
            const hk_flight_comm *wait = &r->record->comms[k];
            if (!flight_is_creation(&wait->call.signature) ||
                flight_waited_ns(r, wait) < (wait->failed ? 1 : CAUSE_HANG_NS) ||
                (found && wait->status.rank >= found->status.rank))
                continue;
            found = wait;
            *creator = r;
        }
    return found;
}

/* Of a member without a record. The root of a group replies through the store within a second. */
static bool is_late_member(const flight_rank *creator, const hk_flight_comm *wait, uint32_t rank)
{
    const hk_flight_header *h = &creator->record->header;
    const hk_flight_bootstrap *b = &creator->record->history.bootstrap;
    if (!flight_is_member(wait, rank)) return false;
    if (rank - h->first_local_rank < h->local_ranks) return true;
    return rank == (uint32_t)wait->call.signature.peer && wait->status.rank && !h->bootstrap_ns &&
           !*b->dials && !*b->error && flight_waited_ns(creator, wait) >= 2 * CAUSE_HANG_NS;
}

void cause_add_missing_ranks(flight_job *job)
{
    const flight_rank *waiter = starting_rank(job);
    const hk_flight_comm *creation = find_creation(job, &waiter);
    if (!waiter) return;
    const flight_rank creator = *waiter; /* the ranks may move */
    const hk_flight *f = waiter->record;
    for (uint32_t rank = 0, i = 0, known = (uint32_t)job->n; rank < MAX_MISSING_RANK; rank++) {
        while (i < known && job->ranks[i].rank < rank)
            i++;
        if ((i == known || job->ranks[i].rank != rank) &&
            (creation ? is_late_member(&creator, creation, rank)
                      : is_local(f, rank) || root_misses(&f->header, rank)))
            *flight_job_append(job) = (flight_rank){~(uint64_t)rank, rank, .host = "?"};
    }
    flight_job_complete(job);
}

static void take_waiter(cause *c, cause_finding finding, const flight_rank *r)
{
    const hk_flight_header *h = &r->record->header;
    c->finding = finding;
    c->first = r;
    c->ranks[0] = r->rank;
    c->ranks[1] = h->missing_rank;
    c->ns = flight_starting_ns(r->record);
    c->number = (int)(h->bootstrap_ns ? h->bootstrap_ranks : h->ranks);
    c->text = h->stage_ns ? h->stage : "the bootstrap";
}

/* Finds two processes whose settings contradict each other. */
static bool explain_settings(cause *c)
{
    const flight_rank *const end = c->job->ranks + c->job->n;
    for (const flight_rank *a = c->job->ranks; a < end; a++)
        for (const flight_rank *b = a + 1; a->record && !a->record->ncomms && b < end; b++) {
            if (!b->record || b->record->ncomms || !flight_overlap(a->record, b->record)) continue;
            if (a->rank != b->rank && !flight_ports_differ(a->record, b->record)) continue;
            cause_blame(c, a->rank == b->rank ? FOUND_DUPLICATE : FOUND_PORTS, a);
            if (a->rank != b->rank) cause_blame(c, FOUND_PORTS, b);
            c->first = b;
            return true;
        }
    return false;
}

/* A framework's store reports no error while it tries. An error after a bootstrap is its last. */
static bool cannot_connect(const flight_rank *r, const flight_rank *missed)
{
    if (!is_held_up(r) || (missed && r != missed)) return false;
    const hk_flight_bootstrap *b = &r->record->history.bootstrap;
    return *b->dials && (missed || !r->record->header.bootstrap_ns == !*b->error);
}

/* Finds an error that needs no other fact. A rank without addresses has finished the bootstrap, and
 * knows of two ranks that cannot connect. */
static bool explain_error(cause *c, bool is_starting)
{
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++) {
        if (!r->record || (r->record->header.now.calls && !flight_starting_ns(r->record))) continue;
        const hk_flight_bootstrap *b = &r->record->history.bootstrap;
        if (!*b->error || (!is_starting && (*b->dials || *b->listens))) continue;
        c->finding = FOUND_START_ERROR;
        c->first = r;
        c->text = b->error;
        return true;
    }
    return false;
}

/* Returns where a message begins to name such a pair, or NULL. */
static const char *pair_in(const char *message)
{
    const char *at = strstr(message, ") cannot connect to rank ");
    while (at && at > message && strncmp(at, "rank ", strlen("rank ")) != 0)
        at--;
    return at;
}

bool cause_from_blocked_pair(cause *c)
{
    const char *text = c->failure && c->failure->status == HK_PEER_LOST &&
                               !strstr(c->failure->text, ". Also, ")
                           ? pair_in(c->failure->text)
                           : NULL;
    for (const flight_rank *r = c->job->ranks; !c->failure && r < c->job->ranks + c->job->n; r++)
        if (!text && r->record && !flight_starting_ns(r->record))
            text = pair_in(r->record->history.bootstrap.error);
    if (text) c->finding = FOUND_BLOCKED_PAIR;
    if (text) c->text = text;
    return text;
}

bool cause_from_creation(cause *c)
{
    const flight_rank *creator = NULL;
    const hk_flight_comm *wait = find_creation(c->job, &creator);
    if (!wait) return false;
    const hk_flight_bootstrap *b = &creator->record->history.bootstrap;
    take_waiter(c, *b->dials && *b->error ? FOUND_NOT_CONNECTED : FOUND_STARTING, creator);
    c->ns = flight_waited_ns(creator, wait);
    c->number = (int)wait->status.ranks;
    c->text = flight_creation_name(&wait->call.signature);
    const uint32_t missing = c->ranks[1];
    for (uint32_t rank = 0, i = 0; !wait->status.rank && rank < c->job->size; rank++)
        if (flight_is_member(wait, rank) && i++ == missing) {
            c->finding = FOUND_NOT_HEARD;
            c->ranks[1] = rank;
        }
    for (const flight_rank *r = c->job->ranks; r < c->job->ranks + c->job->n; r++)
        if (!r->record && !r->pid && is_late_member(creator, wait, r->rank))
            cause_blame(c, FOUND_NOT_JOINED, r);
    return true;
}

bool cause_from_bootstrap(cause *c)
{
    const flight_rank *const ranks = c->job->ranks, *const end = ranks + c->job->n;
    const flight_rank *waiter = starting_rank(c->job), *missed = NULL;
    if (explain_error(c, false) || cause_from_creation(c)) return true;
    if (!waiter) return false;
    const hk_flight *f = waiter->record;
    take_waiter(c, FOUND_STARTING, waiter);
    if (explain_settings(c)) return true;
    /* A rank that has a record may only be waiting for one that has none. */
    for (int has_record = 0; has_record < 2 && c->finding == FOUND_STARTING; has_record++)
        for (const flight_rank *r = ranks; r < end; r++) {
            if (has_record != !!r->record) continue;
            if (root_misses(&f->header, r->rank)) missed = r;
            if (is_late(f, r)) cause_blame(c, FOUND_NOT_JOINED, r);
        }
    if (missed && !flight_rank_lives(missed) && flight_rank_exception(missed)) {
        c->text = flight_rank_exception(missed); /* it has tried, but with a wrong secret, say */
        cause_blame(c, FOUND_EXCEPTION, missed);
    }
    if (c->finding != FOUND_STARTING) return true;
    if (missed) c->finding = FOUND_NOT_HEARD;
    for (const flight_rank *r = ranks; r < end && c->finding != FOUND_NOT_CONNECTED; r++)
        if (cannot_connect(r, missed)) take_waiter(c, FOUND_NOT_CONNECTED, r);
    if (c->finding == FOUND_STARTING) explain_error(c, true);
    return true;
}
