/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/callers.h"

#include "diag/call_sites.h"
#include "diag/recorder.h"
#include "plan/call.h"

#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The weights of calls. A listener may wait in a barrier, so one alone makes no worker. */
enum { RECEIVES = 0, SYNCHRONIZES = 2, COMPUTES = 3, FIRST_LEAD = 2, MAX_LEAD = 12 };

_Thread_local bool hki_in_side_wait;

static _Thread_local struct {
    uint64_t token; /* of the record for which the rest holds */
    hki_caller caller;
    hk_flight_comm *comm; /* of its last call, until that is weighed */
    uint64_t number;      /* hk_flight_counters.calls before that call */
    const hk_flight_comm *received_on;
    int32_t received_from;
} self;
static _Thread_local bool is_helper;

static uint32_t main_id(const hki_recorder *r) { return (uint32_t)r->record->header.pid; }

static bool is_registered(const hki_recorder *r)
{
    return self.token && self.token == r->record->header.token;
}

static bool is_receive(const hk_flight_comm *comm, const hk_flight_signature *call)
{
    return call->op == HKI_RECV || ((call->op == HKI_BROADCAST || call->op == HKI_SCATTER) &&
                                    (uint32_t)call->peer != comm->status.rank);
}

static int weight_of(const hk_flight_comm *comm, const hk_flight_signature *call)
{
    if (is_receive(comm, call)) return RECEIVES;
    return call->op == HKI_BARRIER || call->op == HKI_ALL_GATHER || call->op == HKI_BROADCAST
               ? SYNCHRONIZES
               : COMPUTES;
}

static void set_worker(hki_recorder *r, hki_caller worker)
{
    r->callers.other = r->callers.worker;
    r->callers.worker = worker;
    r->callers.lead = FIRST_LEAD;
    r->callers.worker_calls = r->record->header.now.calls;
    r->record->context.threads.worker = worker.id;
}

/* A majority vote over the recent calls, in which the main thread wins at once. */
static void vote(hki_recorder *r, int weight)
{
    hki_callers *c = &r->callers;
    const bool is_main = self.caller.id == main_id(r);
    c->main_works |= is_main && weight == COMPUTES;
    if (self.caller.id == c->worker.id)
        c->lead = c->lead + weight < MAX_LEAD ? c->lead + weight : MAX_LEAD;
    else if (weight && (is_main || (!c->main_works && (c->lead -= weight) < 0)))
        set_worker(r, self.caller);
    else if (weight || !c->other.id)
        c->other = self.caller;
}

/* A site precedes its call, so the operation is known only later. */
static void weigh_last_call(hki_recorder *r)
{
    hk_flight_comm *comm = self.comm;
    const uint64_t calls = r->record->header.now.calls;
    self.comm = NULL;
    for (uint64_t n = self.number; comm && n < calls && calls - n <= HK_FLIGHT_CALLS; n++) {
        const hk_flight_call *call = &r->record->ring[n % HK_FLIGHT_RING];
        if (call->comm != (uint32_t)(comm->status.uid >> 32)) continue;
        const hk_flight_signature *s = &call->signature;
        const bool is_reply = s->op == HKI_SEND && self.received_on == comm &&
                              (self.received_from < 0 || self.received_from == s->peer);
        const int weight = is_reply ? RECEIVES : weight_of(comm, s);
        if (!is_reply) self.received_on = weight ? NULL : comm;
        if (!is_reply) self.received_from = s->peer;
        vote(r, weight);
        if (weight || !comm->caller || self.caller.id == r->callers.worker.id)
            comm->caller = self.caller.id;
        return;
    }
}

uint32_t hki_callers_enter(hki_recorder *r)
{
    if (is_registered(r)) return self.caller.id;
    if (!r->record->header.token) return 0;
    memset(&self, 0, sizeof self);
    self.token = r->record->header.token;
    self.caller = (hki_caller){(uint32_t)syscall(SYS_gettid), 0, true};
    if (!r->callers.worker.id) {
        r->callers.worker.id = main_id(r);
        r->callers.lead = FIRST_LEAD;
    }
    if (self.caller.id != main_id(r)) r->record->context.threads.worker = r->callers.worker.id;
    return self.caller.id;
}

void hki_callers_add_call(hki_recorder *r, hk_flight_comm *comm, uint64_t runtime_id)
{
    hki_callers *c = &r->callers;
    const uint32_t id = hki_callers_enter(r);
    if (!r->record->context.threads.worker) {
        comm->caller = id;
        return;
    }
    self.caller.runtime_id = runtime_id;
    weigh_last_call(r);
    /* An entry outside the record ends with its communicator. */
    self.comm = (uintptr_t)comm - (uintptr_t)r->record < sizeof *r->record ? comm : NULL;
    self.number = r->record->header.now.calls;
    if (!comm->caller) comm->caller = id;
    if (id == c->worker.id) c->worker_calls = self.number + 1;
    if (id == c->worker.id) c->worker = self.caller;
    if (id == c->other.id || (id != c->worker.id && !c->other.id)) c->other = self.caller;
}

void hki_callers_add_helper(void) { is_helper = true; }

uint32_t hki_callers_await(hki_recorder *r, bool blocks_in_receive)
{
    if (!r->callers.worker.id) return 0;
    /* A listener may only wait for a receive that another thread has posted. */
    if (!is_registered(r)) return blocks_in_receive && !is_helper ? hki_callers_enter(r) : 0;
    weigh_last_call(r);
    return self.caller.id;
}

static bool has_ended(const hki_recorder *r, const hki_caller *caller)
{
    return caller->id && caller->id != main_id(r) &&
           syscall(SYS_tgkill, main_id(r), caller->id, 0) && errno == ESRCH;
}

void hki_callers_prune(hki_recorder *r)
{
    if (has_ended(r, &r->callers.worker)) set_worker(r, (hki_caller){.id = main_id(r)});
    if (has_ended(r, &r->callers.other)) r->callers.other = (hki_caller){0};
}

/* The worker may be a thread of a pool that has nothing more to do. */
bool hki_callers_is_side(const hki_recorder *r, uint32_t thread, uint64_t number)
{
    return thread && thread != r->callers.worker.id &&
           (thread != main_id(r) || r->callers.worker_calls > number);
}

static hk_flight_side side_of(const hki_recorder *r, const hk_flight_comm *wait)
{
    const int weight = weight_of(wait, &wait->call.signature);
    const hk_flight_site *site = hki_site_of_own_call(r, wait->status.uid, wait->call.signature.op,
                                                      wait->call.seq);
    /* PyTorch's gather_object, which begins a checkpoint, begins with an all_gather. */
    if (weight == COMPUTES || (site && strcmp(site->function, "gather_object") == 0))
        return HK_FLIGHT_SIDE_WORK;
    return weight && wait->waiter != main_id(r) ? HK_FLIGHT_MAY_LISTEN : HK_FLIGHT_LISTENS;
}

void hki_callers_describe(const hki_recorder *r, hk_flight_comm *wait, uint32_t thread,
                          uint64_t number)
{
    wait->waiter = thread;
    wait->side = hki_callers_is_side(r, thread, number) ? side_of(r, wait) : HK_FLIGHT_NO_SIDE;
    /* The calls of other threads do not show that this one only polls. */
    if (thread && r->record->context.threads.worker &&
        (wait->side || r->callers.worker_calls <= number))
        wait->calls = r->record->header.now.calls;
}
