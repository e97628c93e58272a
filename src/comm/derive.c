/* SPDX-License-Identifier: Apache-2.0
 * Creates communicators from another one, with the same engine and without a rendezvous. All ranks
 * compute the same identity for the new communicator. They find each other's shared memory through
 * the directories of the segments, and open sockets on first use. */
#include "comm/lifecycle.h"

#include <stdlib.h>

/* Creates a communicator of these ranks of `parent`, which include the caller's. All of them pass
 * the same, unused uid. It sends nothing, so the parent may have failed. */
static hk_status derive(hk_comm *parent, const int *ranks, uint32_t n, uint64_t uid, hk_comm **out)
{
    char error[160];
    uint32_t *list = hki_alloc(n * sizeof *list);
    if (!list) return hki_error(parent, HK_NO_MEMORY, "out of memory");
    hki_members members = {.block = parent->peer_block,
                           .list = list,
                           .ranks = n,
                           .uid = uid,
                           .is_subgroup = true};
    for (uint32_t i = 0; i < n; i++) {
        list[i] = (uint32_t)(parent->routes.peers[ranks[i]] - members.block->peer);
        if (ranks[i] == (int)parent->routes.shape.rank) members.rank = i;
    }
    const hk_status status = hki_comm_create(out, parent->engine, &parent->settings, &members,
                                             error);
    hki_free(list);
    if (status) return hki_error(parent, status, "%s", error);
    hki_lock_take(&parent->engine->lock);
    hki_failure_inherit(&(*out)->failure, &(*out)->tasks, &parent->failure, &parent->tasks);
    hki_lock_give(&parent->engine->lock);
    return HK_OK;
}

typedef struct claim {
    int64_t color, key;
} claim;

static int by_key(const void *a, const void *b, void *claims)
{
    const claim *all = claims;
    const int x = *(const int *)a, y = *(const int *)b;
    if (all[x].key != all[y].key) return all[x].key < all[y].key ? -1 : 1;
    return (x > y) - (x < y);
}

/* Finds the members of this rank's color, in order, from the colors and keys of all ranks. */
static hk_status form(hk_comm *parent, claim *all, int color, hk_comm **out)
{
    const uint32_t P = parent->routes.shape.ranks;
    int *members = hki_alloc(P * sizeof *members);
    if (!members)
        return hki_error(parent, HK_NO_MEMORY, "out of memory for a split of %u ranks", P);
    uint32_t n = 0;
    for (uint32_t r = 0; r < P; r++)
        if (all[r].color == color) members[n++] = (int)r;
    qsort_r(members, n, sizeof *members, by_key, all);
    const uint64_t split = hki_mix(parent->routes.shape.uid, parent->splits << 1);
    const hk_status status = derive(parent, members, n, hki_mix(split, (uint64_t)color), out);
    hki_free(members);
    return status;
}

hk_status hki_comm_split(hk_comm *parent, int color, int key, hk_comm **comm)
{
    const claim mine = {color, key};
    claim *all = hki_alloc(parent->routes.shape.ranks * sizeof *all);
    if (!all) return hki_error(parent, HK_NO_MEMORY, "out of memory for a split");
    hk_status status = hki_comm_collective(parent, HKI_ALL_GATHER, &mine, all, 2, HK_I64, NULL);
    if (!status) parent->splits++;
    if (!status && color >= 0) status = form(parent, all, color, comm);
    hki_free(all);
    return status;
}

/* Counts how often this process has created a group with that key from that parent. NULL: no
 * memory. The lock is held. */
static uint64_t *uses_of(hk_comm *parent, uint64_t key)
{
    struct hki_use *u = parent->uses;
    while (u && u->key != key)
        u = u->next;
    if (!u) {
        if (!(u = hki_alloc(sizeof *u))) return NULL;
        u->key = key;
        u->next = parent->uses;
        parent->uses = u;
    }
    return &u->uses;
}

hk_status hki_comm_create_group(hk_comm *parent, const int *ranks, uint32_t n, int tag,
                                hk_comm **comm)
{
    uint64_t key = hki_mix(parent->routes.shape.uid, (uint64_t)(uint32_t)tag << 32 | n);
    for (uint32_t i = 0; i < n; i++)
        key = hki_mix(key, (uint64_t)ranks[i]);
    hki_lock_take(&parent->engine->lock);
    uint64_t *uses = uses_of(parent, key);
    const uint64_t uid = uses ? hki_mix(key, ++*uses) : 0;
    hki_lock_give(&parent->engine->lock);
    if (!uses) return hki_error(parent, HK_NO_MEMORY, "out of memory for a group");
    const hk_status status = derive(parent, ranks, n, uid, comm);
    if (!status) return HK_OK;
    /* Not created: the next attempt must have the same number as on the other members. */
    hki_lock_take(&parent->engine->lock);
    --*uses;
    hki_lock_give(&parent->engine->lock);
    return status;
}

hk_comm *hki_comm_create_private(const hk_comm *comm, uint64_t key, uint64_t timeout_us)
{
    const hki_shape *shape = &comm->routes.shape;
    hki_settings settings = comm->settings;
    settings.unrecorded = true;
    settings.stall_us = HKI_NO_LIMIT_US;
    settings.timeout_us = timeout_us;
    settings.timeout_from = HK_FROM_CALL;
    settings.lossless = HKI_LOSSLESS_OFF;
    settings.eager_limit = 0;
    settings.forced = (hki_forced){0};
    uint32_t *list = hki_alloc(shape->ranks * sizeof *list);
    for (uint32_t r = 0; list && r < shape->ranks; r++)
        list[r] = (uint32_t)(comm->routes.peers[r] - comm->peer_block->peer);
    const hki_members members = {.block = comm->peer_block,
                                 .list = list,
                                 .ranks = shape->ranks,
                                 .rank = shape->rank,
                                 .uid = hki_mix(shape->uid, key),
                                 .isolated = true};
    hk_comm *created = NULL;
    if (list) hki_comm_create(&created, comm->engine, &settings, &members, (char[160]){0});
    hki_free(list);
    return created;
}
