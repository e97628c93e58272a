/* SPDX-License-Identifier: Apache-2.0
 * The control plane within a host: reads the peers' status blocks and process states. */
#include "control/control.h"

#include "net/shm/shm_area.h"
#include "os/clock.h"
#include "os/os.h"

typedef struct local_board {
    hki_board board; /* first */
    hki_shm_area area;
} local_board;

static hki_shm_area *area_of(const hki_board *b) { return &((local_board *)(uintptr_t)b)->area; }

/* ---- What the others publish */

static bool entered(hki_board *b, uint32_t rank, uint64_t seq, hki_call_record *r)
{
    hki_shm_area *a = area_of(b);
    hki_bulletin *its = hki_shm_area_of(a, rank);
    return its && hki_bulletin_entered(its, a->shape.uid, seq, r);
}

static bool calls(hki_board *b, uint32_t rank, uint64_t *entered, uint64_t *finished)
{
    const hki_bulletin *its = hki_shm_area_of(area_of(b), rank);
    if (!its || hki_shm_area_left(area_of(b), rank)) return false;
    *entered = atomic_load(&its->entered);
    *finished = atomic_load(&its->activity.finished);
    return true;
}

static uint64_t waits(hki_board *b, uint32_t rank, uint64_t now_us, uint32_t *waiting_for)
{
    const hki_bulletin *its = hki_shm_area_of(area_of(b), rank);
    if (!its || hki_shm_area_left(area_of(b), rank)) return 0;
    *waiting_for = atomic_load(&its->activity.waiting_for);
    const uint64_t checked_us = atomic_load(&its->activity.checked_us),
                   said_us = checked_us - hki_min(checked_us, hki_clock_offset_us());
    return atomic_load(&its->activity.state) == 2 && said_us + HKI_WAIT_VALID_US >= now_us ? said_us
                                                                                           : 0;
}

static bool is_dead(const hki_shm_area *a, uint32_t rank)
{
    hki_view *v = a->peers[rank]->view;
    return v && !hki_view_lives(v);
}

static bool has_state(hki_shm_area *a, uint32_t rank, uint32_t state)
{
    const hki_bulletin *its = hki_shm_area_of(a, rank);
    return its && atomic_load(&its->state) == state;
}

/* A rank that left before the others is not lost when its process ends. */
static bool has_left(hki_shm_area *a, uint32_t rank)
{
    return hki_shm_area_left(a, rank) || has_state(a, rank, HKI_RANK_LEFT);
}

static hk_status gone(hki_board *b, uint32_t rank, uint64_t now_us)
{
    hki_view *v = area_of(b)->peers[rank]->view;
    if (has_left(area_of(b), rank)) return HK_PEER_LEFT;
    if (!v || hki_view_runs(v, now_us) || v->stopped_us) return HK_OK;
    for (uint32_t r = 0; r < area_of(b)->shape.ranks; r++)
        is_dead(area_of(b), r); /* it may have ended because another one had died */
    return HK_PEER_LOST;
}

/* Whoever noticed something in this process did so for all of its communicators. A rank that has
 * ended because of a failure is not what went wrong. */
static hki_presence presence(hki_board *b, uint32_t rank, uint64_t now_us, uint64_t *since_us)
{
    const hki_view *v = area_of(b)->peers[rank]->view;
    if (!v || has_left(area_of(b), rank)) return HKI_PRESENT;
    *since_us = v->stopped_us;
    if (v->exited && !atomic_load(&v->head->failed)) return HKI_EXITED;
    if (!v->died) return v->stopped_us ? HKI_STOPPED : HKI_PRESENT;
    return atomic_load(&v->head->failed) ? HKI_PRESENT : HKI_DIED;
}

/* The bulletin of that rank, if it has failed. */
static const hki_bulletin *failed_one(hki_shm_area *a, uint32_t rank)
{
    return has_state(a, rank, HKI_RANK_FAILED) ? hki_shm_area_of(a, rank) : NULL;
}

/* Of the ranks that have died the one that had finished the fewest calls, and rather one that did
 * not die of a failure; UINT32_MAX: none has. Whoever noticed a death in this process did so for
 * all of its communicators. */
static uint32_t first_to_die(hki_shm_area *a)
{
    uint64_t fewest = UINT64_MAX;
    uint32_t first = UINT32_MAX;
    for (uint32_t r = 0; r < a->shape.ranks; r++) {
        const hki_view *v = a->peers[r]->view;
        if (!v || !v->died || has_left(a, r)) continue;
        const hki_bulletin *its = hki_shm_area_of(a, r);
        const uint64_t finished = its ? atomic_load(&its->activity.finished) : 0,
                       order = 2 * finished + atomic_load(&v->head->failed);
        if (order >= fewest) continue;
        fewest = order;
        first = r;
    }
    return first;
}

/* What a rank reports says more than that it, or another, has died. */
static bool failed(hki_board *b, hki_failure_report *n, uint64_t now_us)
{
    hki_shm_area *a = area_of(b);
    for (uint32_t r = 0; r < a->shape.ranks; r++) {
        const hki_bulletin *its = r == a->shape.rank ? NULL : failed_one(a, r);
        if (!its || atomic_load(&its->uid) != a->shape.uid) continue;
        *n = its->failure_report;
        /* Its owner may have left meanwhile. It clears the uid before the report. */
        atomic_thread_fence(memory_order_acquire);
        if (atomic_load(&its->uid) == a->shape.uid && hki_failure_report_valid(n, a->shape.ranks))
            return true;
    }
    *n = (hki_failure_report){.status = HK_PEER_LOST, .culprit = first_to_die(a)};
    return n->culprit != UINT32_MAX;
}

static bool alarmed(hki_board *b)
{
    hki_shm_area *a = area_of(b);
    for (uint32_t r = 0; r < a->shape.ranks; r++)
        if (failed_one(a, r)) return true;
    return false;
}

static const hki_bulletin *bulletin(const hki_board *b, uint32_t rank)
{
    return area_of(b)->there[rank];
}

/* ---- What this rank publishes */

/* Wakes every rank of the communicator that sleeps. */
static void ring(const hki_shm_area *a)
{
    for (uint32_t r = 0; r < a->shape.ranks; r++) {
        const hki_view *v = r == a->shape.rank ? NULL : a->peers[r]->view;
        if (v && HKI_UNLIKELY(atomic_load(&v->head->asleep))) hki_bell_ring(a->bell, v->bell);
    }
}

static bool fail(hki_board *b, const hki_failure_report *n, bool is_death)
{
    const hki_shm_area *a = area_of(b);
    if (atomic_load(&b->bulletin->state) != HKI_RANK_LIVE) {
        hki_board_revoke(b); /* the first failure may have kept sends and receives */
        return true;
    }
    b->bulletin->failure_report = *n;
    atomic_store(&b->bulletin->state, (uint32_t)HKI_RANK_FAILED);
    atomic_store(&hki_segment_head_of(a->segment->base)->failed, 1u);
    ring(a);
    hki_board_revoke(b);
    return true;
}

/* A rank may still read messages of one that failed or left before it, or come to look at the
 * failure report or the calls; not once every rank that sees it is broken too, has left or is
 * dead. Under HK_SCOPE_PEER a failed rank still receives. */
static bool needed(hki_board *b)
{
    hki_shm_area *a = area_of(b);
    if (atomic_load(&b->bulletin->state) == HKI_RANK_LIVE) return false;
    for (uint32_t r = 0; r < a->shape.ranks; r++) {
        const bool may_read = r != a->shape.rank && a->peers[r]->view && !has_left(a, r) &&
                              !is_dead(a, r);
        const hki_bulletin *its = may_read ? failed_one(a, r) : NULL;
        if (may_read && (!its || atomic_load(&its->keeps_p2p))) return true;
    }
    return false;
}

static void leave(hki_board *b)
{
    hki_shm_area_close(area_of(b), needed(b));
    ring(area_of(b));
    hki_free(b);
}

static const hki_board_ops ops = {.entered = entered,
                                  .calls = calls,
                                  .waits = waits,
                                  .gone = gone,
                                  .presence = presence,
                                  .failed = failed,
                                  .alarmed = alarmed,
                                  .bulletin = bulletin,
                                  .fail = fail,
                                  .needed = needed,
                                  .leave = leave};

hki_board *hki_control_join_local(const hki_joining *j)
{
    local_board *b = hki_alloc(sizeof *b);
    if (!b || !hki_shm_area_open(&b->area, j)) {
        hki_free(b);
        return NULL;
    }
    b->board = (hki_board){&ops, b->area.bulletin, &hki_transport_shm, &b->area, false, false};
    return &b->board;
}
