/* SPDX-License-Identifier: Apache-2.0
 * Dissemination (Hensgen, Finkel and Manber, "Two algorithms for barrier synchronization", 1988).
 */
#include "exec/vote.h"

#include "base/wire.h"
#include "exec/operands.h"

static hki_go send_words(hki_vote *v, hki_run *r, uint32_t peer)
{
    const hki_outgoing o = {.peers = &peer,
                            .n = 1,
                            .bytes = sizeof v->words,
                            .fingerprint = r->fingerprint};
    hki_places places;
    const hki_go go = outgoing(r, &o, &places);
    if (go != HKI_GO) return go;
    for (size_t i = 0; i < HKI_VOTE_WORDS; i++)
        hki_put32((uint8_t *)places.at[0] + 4 * i, v->words[i]);
    r->port->ops->commit(r->port, &o);
    v->has_sent = true;
    return go;
}

static hki_go receive_words(hki_vote *v, hki_run *r, uint32_t peer)
{
    const void *data = NULL;
    const hki_go go = incoming(r, peer, sizeof v->words, r->fingerprint, &data, NULL);
    if (go != HKI_GO) return go;
    HKI_ASSERT(data);
    for (size_t i = 0; i < HKI_VOTE_WORDS; i++)
        v->words[i] = (uint32_t)hki_max(v->words[i], hki_get32((const uint8_t *)data + 4 * i));
    r->port->ops->release(r->port, peer);
    v->has_sent = false;
    return r->port->status ? broken(r, r->port->status, r->port->culprit) : go;
}

hki_run_state hki_vote_advance(hki_vote *v, hki_run *r)
{
    const uint32_t ranks = r->port->ranks, rank = r->port->rank;
    for (; 1U << v->round < ranks; v->round++) {
        const uint32_t distance = 1U << v->round;
        hki_go go = v->has_sent ? HKI_GO : send_words(v, r, (rank + distance) % ranks);
        if (go == HKI_GO) go = receive_words(v, r, (rank + ranks - distance) % ranks);
        if (go != HKI_GO) return go == HKI_NOT_YET ? HKI_RUN_BLOCKED : HKI_RUN_FAILED;
    }
    return HKI_RUN_DONE;
}
