/* SPDX-License-Identifier: Apache-2.0
 * Records the creation of a framework's group as a wait, in an entry of its own. */
#include "functions.h"

#include "base/wire.h"
#include "comm/comm.h"
#include "diag/history.h"

typedef struct hki_py_creation {
    const char *name;        /* equal on the members, and on no other group of the job */
    const char *job;         /* as for hk_announce_startup; NULL: the next four are not known */
    const uint32_t *members; /* as the job counts; may be NULL */
    uint32_t job_rank, job_ranks, first_local_rank, local_ranks;
    uint32_t rank, ranks;
    void *engine, *entry; /* NULL at first */
} hki_py_creation;

static void number_rank(hki_recorder *r, const hki_py_creation *c)
{
    hk_flight_header *h = &r->record->header;
    if (!c->job || c->job_ranks < h->ranks || c->job_rank >= c->job_ranks || h->replaced) return;
    h->startup_key = hki_hash_bytes(c->job_ranks, c->job, strlen(c->job));
    if (c->job_ranks > h->ranks) h->job = h->startup_key;
    h->rank = c->job_rank;
    h->ranks = c->job_ranks;
    h->first_local_rank = c->first_local_rank;
    h->local_ranks = c->local_ranks;
    r->has_job_rank = true;
}

static uint32_t gcd(uint32_t a, uint32_t b) { return b ? gcd(b, a % b) : a; }

/* A group from a store names no members. One that looks like the job is taken to be the job. */
static void put_members(hk_flight_signature *s, const hk_flight_header *h, const hki_py_creation *c)
{
    s->peer = -1;
    if (c->members ? c->job_ranks != h->ranks : c->ranks != h->ranks || c->rank != h->rank) return;
    uint32_t first = c->members ? UINT32_MAX : 0, last = c->members ? 0 : c->ranks - 1, stride = 0;
    for (uint32_t i = 0; c->members && i < c->ranks; i++) {
        first = hki_min(first, c->members[i]);
        last = hki_max(last, c->members[i]);
    }
    for (uint32_t i = 0; c->members && i < c->ranks; i++)
        stride = gcd(stride, c->members[i] - first);
    stride = hki_max(stride, 1U);
    const uint32_t span = (last - first) / stride + 1;
    if (span > c->ranks && span > 64) return;
    for (uint32_t i = 0; span > c->ranks && c->members && i < c->ranks; i++)
        s->reduction |= 1ULL << (c->members[i] - first) / stride;
    s->peer = (int32_t)first;
    s->tag = (int32_t)stride;
}

static hk_flight_comm *add_entry(hki_recorder *r, const hki_py_creation *c)
{
    const hk_flight_header *h = &r->record->header;
    number_rank(r, c);
    const uint64_t uid = hki_hash_bytes(c->ranks, c->name, strlen(c->name)), now_ns = hki_now_ns();
    hk_flight_comm *entry = hki_recorder_add_entry(r, uid, c->rank, c->ranks);
    if (!entry) return NULL;
    entry->call = (hk_flight_call){
        1, (uint32_t)(uid >> 32), HK_FLIGHT_PENDING, .begin_ns = now_ns,
        .signature = {HKI_BARRIER,
                      .algorithm = c->members ? HK_FLIGHT_NEW_GROUP : HK_FLIGHT_STORE_GROUP}};
    put_members(&entry->call.signature, h, c);
    entry->entered = entry->awaited = 1;
    entry->calls = h->now.calls;
    entry->waiter = hki_callers_enter(r);
    if (hki_callers_is_side(r, entry->waiter, UINT64_MAX)) entry->side = HK_FLIGHT_SIDE_WORK;
    entry->status.op = HKI_BARRIER;
    entry->status.waiting_for = entry->status.waiting_for_job_rank = HK_STATUS_NO_RANK;
    entry->status.since_us = now_ns / 1000;
    entry->status.state = HK_STATUS_WAITING;
    return entry;
}

static void record_timeout(hk_flight_header *h, const hk_flight_comm *entry, const char *text)
{
    hk_flight_failure *f = &h->failure;
    *f = (hk_flight_failure){.comm = entry->call.comm,
                             .at_ns = entry->checked_ns,
                             .calls = h->now.calls,
                             .reporter = {h->token, h->rank, h->pid, HK_FLIGHT_RUNNING, ""},
                             .seq = entry->call.seq,
                             .call = entry->call.signature};
    hki_put_text((uint8_t *)f->text, text, sizeof f->text);
    __atomic_store_n(&f->status, HK_TIMEOUT, __ATOMIC_RELEASE);
}

/* Records that the calling thread creates a group. Repeat it, from any thread, to record that it
 * still waits. The last call has `is_over`, and the error's text if it was a timeout. */
static void flight_creation(hki_py_creation *c, int is_over, const char *timeout)
{
    const bool begins = !c->engine && !is_over && c->rank < c->ranks && !hki_in_callback();
    if (begins) c->engine = hki_engine_get(&(hk_status){0}, (char[160]){0});
    hki_engine *e = c->engine;
    if (!e) return;
    hki_lock_take(&e->lock);
    hki_recorder *r = &e->recorder;
    if (begins) c->entry = add_entry(r, c);
    hk_flight_comm *entry = c->entry;
    if (entry) {
        entry->checked_ns = hki_now_ns();
        hki_recorder_update(r, entry->checked_ns);
        hki_history_add_wait(r->record, entry, entry->calls);
    }
    if (entry && is_over) {
        entry->failed = timeout && !r->record->header.failure.status;
        if (entry->failed)
            record_timeout(&r->record->header, entry, timeout);
        else
            entry->status.state = HK_STATUS_IDLE;
        hki_recorder_remove_comm(r, entry);
    }
    hki_lock_give(&e->lock);
    if (is_over) hki_engine_put(e);
}

#define FUNCTIONS(X) X(VOID, flight_creation, P0, N1, P2)
HKI_PY_TABLE(hki_py_creation_functions, FUNCTIONS);
