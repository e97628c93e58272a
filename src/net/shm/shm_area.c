/* SPDX-License-Identifier: Apache-2.0 */
#include "net/shm/shm_area.h"

#include "kern/kern.h"
#include "os/os.h"

#include <stdio.h>

_Static_assert(sizeof(hki_bulletin) <= HKI_FRONT, "the front has room for one");

#define P2P_BYTES ((size_t)2 << 20) /* of all point-to-point rings, unless each has its minimum */
#define RESIDENT_BYTES ((size_t)32 << 10) /* the status block and the FIFOs of a small group */

uint32_t hki_shm_local_index(const hki_shm_area *a, uint32_t rank)
{
    uint32_t n = 0;
    for (uint32_t r = 0; r < rank; r++)
        n += a->peers[r]->group == a->peers[a->shape.rank]->group;
    return n;
}

/* Does no other rank use this area? Then it carries only what the rank sends to itself, one message
 * at a time. */
static bool is_alone(const hki_shm_area *a) { return hki_shm_local_index(a, a->shape.ranks) == 1; }

static size_t ring_bytes(const hki_shm_area *a)
{
    const size_t slots = is_alone(a) ? 1 : a->shape.slots;
    const size_t want = hki_max((slots + 1) * a->shape.slot_bytes, (size_t)HKI_SHM_RING);
    return (size_t)1 << (64 - __builtin_clzll(want - 1)); /* a power of two: positions are masked */
}

static void lay_out(hki_shm_area *a)
{
    const hki_shape *s = &a->shape;
    const size_t lanes = (size_t)s->channels * s->ranks, cells = lanes * HKI_SHM_CELLS;
    const uint32_t locals = hki_shm_local_index(a, s->ranks);
    a->ring_bytes = ring_bytes(a);
    a->p2p_ring_bytes = hki_max(locals > 1 ? P2P_BYTES >> hki_log2_ceil(locals) : 0,
                                HKI_SHM_P2P_RING);
    a->acks = hki_round_up(sizeof(hki_bulletin), HKI_LINE);
    a->lanes = hki_round_up(a->acks + lanes * sizeof(hki_shm_ack), sizeof(hki_shm_cell));
    a->overflow = a->lanes + cells * sizeof(hki_shm_cell);
    a->slots = hki_round_up(a->overflow + cells * sizeof(hki_shm_overflow) +
                                HKI_WORKER_CHANNELS * sizeof(uint64_t),
                            hki_page());
    a->bytes = a->slots + (s->channels - 1) * a->ring_bytes + locals * a->p2p_ring_bytes;
    HKI_ASSERT((a->acks | a->lanes | a->overflow | a->slots) % HKI_LINE == 0);
}

/* Ranks of one process share a segment, so an area is found by communicator and rank. */
static uint64_t key(const hki_shape *s, uint32_t rank) { return hki_mix(s->uid, rank) | 2; }

/* In the front of the segment if it is free: there, others need not map more to look at it. */
static void open_bulletin(hki_shm_area *a)
{
    const hki_shape *s = &a->shape;
    uint8_t *front = hki_segment_front(a->segment);
    a->bulletin = (hki_bulletin *)(front ? front : a->base);
    hki_bulletin_open(a->bulletin, s->uid);
    if (front) hki_segment_show_front(a->segment, key(s, s->rank));
}

static void free_memory(hki_shm_area *a)
{
    if ((uint8_t *)a->bulletin != a->base) hki_segment_free_front(a->segment);
    hki_segment_free(a->segment, a->base);
    for (uint32_t k = 0; k < HKI_WORKER_CHANNELS; k++)
        if (a->workers[k]) hki_segment_free(a->segment, a->workers[k]);
}

static void free_tables(hki_shm_area *a)
{
    hki_free(a->there);
    hki_free(a->left);
    a->base = NULL;
}

bool hki_shm_area_open(hki_shm_area *a, const hki_joining *j)
{
    const hki_shape *s = j->shape;
    HKI_ASSERT(s->rank < s->ranks && s->channels && s->slots);
    *a = (hki_shm_area){.shape = *s};
    a->segment = j->segment;
    a->peers = j->peers;
    a->bell = j->bell;
    lay_out(a);
    a->there = hki_alloc(s->ranks * sizeof *a->there);
    a->left = hki_alloc(s->ranks * sizeof *a->left);
    const size_t resident_bytes = hki_min(a->overflow, RESIDENT_BYTES);
    if (a->there && a->left) a->base = hki_segment_alloc_area(a->segment, a->bytes, resident_bytes);
    if (!a->base) {
        if (a->there && a->left) hki_segment_full_text(a->segment, a->bytes, j->error);
        free_tables(a);
        return false;
    }
    open_bulletin(a);
    a->there[s->rank] = a->bulletin;
    if (!hki_segment_publish(a->segment, key(s, s->rank), a->base)) return true;
    snprintf(j->error, 160, "this process has %d communicators: destroy those that are not needed",
             HKI_DIRECTORY);
    free_memory(a);
    free_tables(a);
    return false;
}

void hki_shm_area_close(hki_shm_area *a, bool needed)
{
    HKI_ASSERT(a->base);
    if (!needed) {
        atomic_store(&a->bulletin->uid, (uint64_t)0);
        atomic_store(&a->bulletin->state, 0u);
        hki_segment_withdraw(a->segment, key(&a->shape, a->shape.rank));
        free_memory(a);
    }
    free_tables(a);
}

/* Looks at the front again if the area is there: both may just have been made, the front first. */
static uint8_t *find_bulletin(hki_shm_area *a, uint32_t rank)
{
    hki_view *v = a->peers[rank]->view;
    const uint64_t uid = key(&a->shape, rank);
    uint8_t *front = v ? hki_view_front(v, uid) : NULL;
    if (front || !v) return front;
    uint8_t *area = hki_view_find(v, uid, a->bytes, &a->left[rank]);
    return area && (front = hki_view_front(v, uid)) ? front : area;
}

hki_bulletin *hki_shm_area_of(hki_shm_area *a, uint32_t rank)
{
    HKI_DEBUG_ASSERT(rank < a->shape.ranks);
    if (HKI_UNLIKELY(!a->there[rank])) a->there[rank] = (hki_bulletin *)find_bulletin(a, rank);
    return a->there[rank];
}

uint8_t *hki_shm_area_all(const hki_shm_area *a, uint32_t rank)
{
    bool left;
    HKI_DEBUG_ASSERT(a->there[rank]);
    return rank == a->shape.rank
               ? a->base
               : hki_view_find(a->peers[rank]->view, key(&a->shape, rank), a->bytes, &left);
}

static _Atomic uint64_t *worker_offset(const hki_shm_area *a, uint8_t *base, uint32_t k)
{
    return (_Atomic uint64_t *)(base + a->slots) - 1 - k;
}

uint8_t *hki_shm_area_add_worker(hki_shm_area *a, uint32_t k)
{
    const size_t bytes = a->slots + a->ring_bytes;
    /* The rest of a small segment is left to what cannot do without. */
    const size_t kept = hki_min(a->segment->bytes / 8 * 7, (size_t)512 << 20);
    if (!a->workers[k] && a->segment->used + bytes + kept <= a->segment->bytes)
        a->workers[k] = hki_segment_alloc(a->segment, bytes);
    return a->workers[k];
}

void hki_shm_area_publish_worker(const hki_shm_area *a, uint32_t k)
{
    atomic_store(worker_offset(a, a->base, k), (uint64_t)(a->workers[k] - a->segment->base));
}

uint8_t *hki_shm_area_worker(const hki_shm_area *a, uint32_t rank, uint8_t *base, uint32_t k)
{
    if (rank == a->shape.rank) return a->workers[k];
    const hki_view *v = a->peers[rank]->view;
    const uint64_t at = atomic_load(worker_offset(a, base, k));
    const bool fits = at <= v->bytes && a->slots + a->ring_bytes <= v->bytes - at;
    return at && at % HKI_LINE == 0 && fits ? v->base + at : NULL;
}

bool hki_shm_area_left(hki_shm_area *a, uint32_t rank)
{
    const hki_bulletin *b = hki_shm_area_of(a, rank);
    return b ? atomic_load(&b->uid) != a->shape.uid : a->left[rank];
}
