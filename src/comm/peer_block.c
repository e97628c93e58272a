/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/peer_block.h"

hki_peers *hki_peer_block_new(hki_peers *from, uint32_t capacity)
{
    hki_peers *b = hki_alloc(sizeof *b);
    hki_peer *peer = b ? hki_alloc(capacity * sizeof *peer) : NULL;
    if (!peer) {
        hki_free(b);
        return NULL;
    }
    *b = (hki_peers){.users = 1,
                     .peer = peer,
                     .job = from->job,
                     .tuned = from->tuned,
                     .hop_ns = from->hop_ns,
                     .oversubscribed = from->oversubscribed,
                     .may_probe = from->may_probe,
                     .declares_sites = from->declares_sites,
                     .origin = from->origin ? from->origin : from};
    b->origin->copies++;
    return b;
}

void hki_peer_block_add(hki_peers *b, const hki_peer *peer)
{
    b->peer[b->n] = *peer;
    b->peer[b->n++].suspected_us = 0;
    if (peer->view) peer->view->users++;
}

void hki_peer_block_put(hki_engine *e, hki_peers *b)
{
    const uint32_t users = atomic_fetch_sub(&b->users, 1);
    HKI_ASSERT(users);
    if (users > 1) return;
    for (uint32_t i = 0; i < b->n; i++)
        if (b->peer[i].view) hki_engine_unview(e, b->peer[i].view);
    hki_free(b->peer);
    hki_peers *origin = b->origin ? b->origin : b;
    if (origin != b) {
        origin->copies--;
        hki_free(b);
    }
    if (origin->copies || atomic_load(&origin->users)) return;
    hki_engine_forget_job(e, origin->job); /* may still read frames that update the file */
    hki_flight_file_close(origin->peer_file);
    hki_free(origin->tuned);
    hki_free(origin->hop_ns);
    hki_free(origin);
}
