/* SPDX-License-Identifier: Apache-2.0 */
#include "announcements.h"

#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

enum {
    POLL_US = 500000,
    MISMATCH_SECONDS = 5,
    RUN_ID_DISTANCE = 1 << 16 /* a module's run ids count up from a hash, so they are closer */
};

typedef struct announcement {
    hk_flight_tag_name call;
    int32_t module;
    uint32_t run_id, is_tag_in_worker, is_module_in_worker, is_serial;
} announcement;

/* AWAITED: a thread waits for the posted receive. */
typedef enum received_state { UNUSED, POSTED, AWAITED, UNMATCHED, MATCHED } received_state;

/* The first rank has one for each call that a member has had in flight at once, and reuses them. */
typedef struct received {
    struct received *next;       /* of the same member */
    struct received *next_match; /* of the same call */
    received_state state;
    hk_request *request;
    announcement announcement;
} received;

/* ---- What worker threads have started */

static pthread_mutex_t keys_lock = PTHREAD_MUTEX_INITIALIZER;
static void *worker_keys;

static int by_value(const void *a, const void *b)
{
    return ((intptr_t)a > (intptr_t)b) - ((intptr_t)a < (intptr_t)b);
}

hk_status hki_xla_add_worker_key(int key)
{
    pthread_mutex_lock(&keys_lock);
    const bool added = tsearch((void *)(intptr_t)key, &worker_keys, by_value);
    pthread_mutex_unlock(&keys_lock);
    return added ? HK_OK : HK_NO_MEMORY;
}

static bool is_in_worker(int key)
{
    pthread_mutex_lock(&keys_lock);
    const bool found = tfind((void *)(intptr_t)key, &worker_keys, by_value);
    pthread_mutex_unlock(&keys_lock);
    return found;
}

/* ---- The first rank */

static bool matches(const announcement *a, const call_id *call)
{
    return a->call.tag == call->tag &&
           (a->run_id == call->run_id || !(a->is_tag_in_worker || is_in_worker(call->tag)));
}

/* Returns whether calls that do not match were meant for each other, as both are of main threads.
 */
static bool conflicts(const announcement *a, const call_id *call)
{
    return !is_in_worker(call->module) && !a->is_module_in_worker && !is_in_worker(a->module);
}

/* The function may differ between processes. But it may also be one of two closures that all
 * processes have, and a slow thread has yet to call it. */
static bool is_variant(const announcement *a, const call_id *call)
{
    return a->call.tag == call->tag &&
           a->run_id - call->run_id + RUN_ID_DISTANCE > 2 * RUN_ID_DISTANCE;
}

static const char variant_remedy[] = "The function differs between processes, and a worker thread "
                                     "calls one of this name. Make it the same, as by printing "
                                     "outside of it, or call it only from the main thread";

static bool is_serial(const announcement *a, const call_id *unused) { return a->is_serial; }

/* Returns the member's entry in that state, or NULL. `test` may be NULL. */
static received *find(const group *g, int member, received_state state, const call_id *call,
                      bool (*test)(const announcement *, const call_id *))
{
    for (received *r = g->received[member]; r; r = r->next)
        if (r->state == state && (!test || test(&r->announcement, call))) return r;
    return NULL;
}

/* Waits up to POLL_US for an announcement. One thread receives for all that wait for the member. */
static hk_status receive(group *g, int member, const call_id *call)
{
    if (find(g, member, AWAITED, NULL, NULL)) {
        pthread_cond_wait(&g->changed, &g->lock);
        return HK_OK;
    }
    received *r = find(g, member, POSTED, NULL, NULL);
    if (!r) r = find(g, member, UNUSED, NULL, NULL);
    if (!r) {
        r = malloc(sizeof *r);
        if (!r) return HK_NO_MEMORY;
        *r = (received){.next = g->received[member]};
        g->received[member] = r;
    }
    const hk_options o = matching_options(g->comm, HK_FLIGHT_HANDSHAKE(g->tag), call->name);
    r->state = AWAITED;
    pthread_mutex_unlock(&g->lock);
    hk_status status = r->request ? HK_OK
                                  : hk_recv(&r->announcement, sizeof r->announcement, HK_U8, member,
                                            g->comm, &o, &r->request);
    if (!status) status = hk_wait_for(&r->request, POLL_US);
    pthread_mutex_lock(&g->lock);
    r->state = status ? POSTED : UNMATCHED;
    pthread_cond_broadcast(&g->changed);
    return status == HK_WAIT_EXPIRED ? HK_OK : status;
}

static hk_status report_mismatch(group *g, int member, announcement *a, const call_id *call)
{
    const char *remedy = "Make the main threads of all processes call the same functions, with the "
                         "same shapes and types";
    if (!conflicts(a, call))
        remedy = "With several devices in a process, XLA runs one function at a time. So threads "
                 "must start functions, and device_put, in the same order in all processes";
    else if (a->call.tag == call->tag)
        remedy = variant_remedy;
    matching_check_name(&a->call);
    snprintf(g->mismatch, sizeof g->mismatch, "different operations: rank %d called %s. %s", member,
             a->call.name, remedy);
    return HK_MISMATCH;
}

static hk_status wait_for_match(group *g, int member, const call_id *call, received **match)
{
    hk_status status = HK_OK;
    time_t deadline = 0;
    bool has_warned = false;
    while (!status && !(*match = find(g, member, UNMATCHED, call, matches))) {
        if (g->state == FAILED) return HK_ABORTED;
        received *other = find(g, member, UNMATCHED, call, conflicts);
        if (!other && g->is_serial) other = find(g, member, UNMATCHED, call, is_serial);
        const bool is_certain = other;
        if (!other && !has_warned) other = find(g, member, UNMATCHED, call, is_variant);
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        if (!other || !deadline) deadline = other ? now.tv_sec + MISMATCH_SECONDS : 0;
        if (other && now.tv_sec > deadline) {
            if (is_certain) return report_mismatch(g, member, &other->announcement, call);
            fprintf(stderr,
                    "hocket: %s still waits for rank %d. Unless a thread there is only slow, this "
                    "will time out. %s\n",
                    call->name, member, variant_remedy);
            has_warned = true;
        }
        status = receive(g, member, call);
    }
    return status;
}

static hk_options reply_options(const group *g, const call_id *call, uint32_t run_id)
{
    return matching_options(g->comm, HK_FLIGHT_HANDSHAKE((uint32_t)call->tag + run_id), call->name);
}

static hk_status match_members(group *g, const call_id *call)
{
    received *first = NULL, **at = &first;
    for (int member = 1; member < g->size; member++, at = &(*at)->next_match) {
        const hk_status status = wait_for_match(g, member, call, at);
        if (status) return status;
        (*at)->state = MATCHED;
    }
    hk_status status = HK_OK;
    for (int member = 1; first && member < g->size && !status;
         member++, first = first->next_match) {
        const hk_options o = reply_options(g, call, first->announcement.run_id);
        first->state = UNUSED;
        status = hk_send(&g->turn, 1, HK_U32, member, g->comm, &o, NULL);
    }
    return status;
}

/* ---- The other ranks */

static hk_status announce(group *g, const call_id *call)
{
    announcement own = {.call.tag = call->tag,
                        .module = call->module,
                        .run_id = call->run_id,
                        .is_serial = g->is_serial,
                        .is_tag_in_worker = is_in_worker(call->tag),
                        .is_module_in_worker = is_in_worker(call->module)};
    snprintf(own.call.name, sizeof own.call.name, "%s", call->name);
    const hk_options o = matching_options(g->comm, HK_FLIGHT_HANDSHAKE(g->tag), call->name);
    const hk_options reply = reply_options(g, call, call->run_id);
    uint32_t turn = 0;
    pthread_mutex_unlock(&g->lock);
    hk_status status = hk_send(&own, sizeof own, HK_U8, 0, g->comm, &o, NULL);
    if (!status) status = hk_recv(&turn, 1, HK_U32, 0, g->comm, &reply, NULL);
    pthread_mutex_lock(&g->lock);
    while (!status && g->turn != turn && g->state != FAILED)
        pthread_cond_wait(&g->changed, &g->lock);
    return status;
}

hk_status announcements_match(group *g, const call_id *call)
{
    if (hk_comm_rank(g->comm)) return announce(g, call);
    if (!g->received) g->received = (received **)calloc((size_t)g->size, sizeof(received *));
    return g->received ? match_members(g, call) : HK_NO_MEMORY;
}

void announcements_free(group *g)
{
    for (int member = 0; g->received && member < g->size; member++)
        for (received *r; (r = g->received[member]); free(r))
            g->received[member] = r->next;
    free((void *)g->received);
}
