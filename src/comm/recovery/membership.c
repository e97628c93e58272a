/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/recovery/membership.h"

static hki_peers *retain(hki_peers *block)
{
    if (block) atomic_fetch_add(&block->users, 1);
    return block;
}

static void release(const hki_membership *m, hki_peers **block)
{
    if (*block) hki_peer_block_put(m->engine, *block);
    *block = NULL;
}

static bool add_pair(hki_membership *m, const hk_comm *comm, uint32_t rank)
{
    const uint32_t low = (uint32_t)hki_min(rank, m->self), high = (uint32_t)hki_max(rank, m->self);
    hki_member *member = &m->member[rank];
    member->pair_uid = hki_mix(hki_mix(~comm->routes.shape.uid, low), high);
    member->pair_block = hki_peer_block_new(comm->peer_block, 2);
    if (!member->pair_block) return false;
    hki_peer_block_add(member->pair_block, comm->routes.peers[low]);
    hki_peer_block_add(member->pair_block, comm->routes.peers[high]);
    return true;
}

static void inherit(hki_membership *m, const hki_membership *before)
{
    m->state = before->state;
    m->state.attempt++;
    m->joined = before->joined;
    m->previous = retain(before->block);
    m->previous_bootstrap = before->state.bootstrap;
    for (uint32_t r = 0; r < before->n; r++) {
        m->member[r] = before->member[r];
        retain(m->member[r].pair_block);
    }
}

void hki_expect_failures(hki_engine *engine)
{
    for (hki_poller *p = engine->pollers; p; p = p->next) {
        hk_comm *comm = hki_comm_of(p);
        if (comm->settings.is_silence_default)
            comm->failure.silence_us = comm->settings.silence_us = HKI_RECOVERY_HEARTBEAT_US;
    }
}

hki_membership *hki_membership_new(hk_comm *comm, const hki_membership *before)
{
    const uint32_t n = comm->routes.shape.ranks;
    HKI_ASSERT(n <= HKI_MAX_MEMBERS);
    hki_membership *m = hki_alloc(sizeof *m + n * sizeof *m->member);
    if (!m) return NULL;
    m->engine = comm->engine;
    m->settings = comm->settings;
    m->n = n;
    m->self = comm->routes.shape.rank;
    if (before) inherit(m, before);
    m->state.bootstrap = comm->routes.shape.uid;
    m->block = hki_peer_block_new(comm->peer_block, n);
    bool ok = m->block != NULL;
    for (uint32_t r = 0; ok && r < n; r++)
        hki_peer_block_add(m->block, comm->routes.peers[r]);
    hki_id_set all = m->state.committed;
    for (uint32_t r = before ? before->n : 0, id = 0; ok && r < n; r++) {
        while (hki_id_set_has(&all, id))
            id++;
        m->member[r].id = id;
        hki_id_set_add(&all, id);
        hki_id_set_add(&m->state.trusted, id);
        ok = r == m->self || add_pair(m, comm, r);
    }
    *(before ? &m->state.joining : &m->state.committed) = all;
    if (ok) return m;
    hki_membership_free(m);
    return NULL;
}

void hki_membership_free(hki_membership *m)
{
    if (!m) return;
    for (uint32_t r = 0; r < m->n; r++)
        release(m, &m->member[r].pair_block);
    release(m, &m->block);
    release(m, &m->previous);
    release(m, &m->abandoned);
    hki_free(m);
}

void hki_membership_abandon(hki_membership *m, hki_peers *block)
{
    release(m, &m->abandoned);
    m->abandoned = hki_peer_block_new(block, 1); /* without memory they time out instead */
}

void hki_membership_revert(hki_membership *m)
{
    hki_membership_abandon(m, m->block);
    release(m, &m->block);
    m->block = m->previous;
    m->previous = NULL;
    m->state.bootstrap = m->previous_bootstrap;
    m->state.joining = (hki_id_set){0};
}

void hki_membership_commit(hki_membership *m, const hki_id_set *members, hki_peers *block)
{
    uint32_t kept = 0, self = 0;
    for (uint32_t r = 0; r < m->n; r++) {
        if (r == m->self) self = kept;
        if (hki_id_set_has(members, m->member[r].id))
            m->member[kept++] = m->member[r];
        else
            release(m, &m->member[r].pair_block);
    }
    HKI_ASSERT(kept == block->n);
    m->n = kept;
    m->self = self;
    retain(block);
    release(m, &m->block);
    release(m, &m->previous);
    m->block = block;
    m->state.epoch = m->state.attempt;
    m->state.committed = *members;
    m->state.joining = (hki_id_set){0};
}
