/* SPDX-License-Identifier: Apache-2.0
 * The table of peers that communicators of one bootstrap share. The engine's lock is held. */
#ifndef HKI_PEER_BLOCK_H
#define HKI_PEER_BLOCK_H

#include "task/task.h"

/* The peers of communicators that were made together; counted. */
typedef struct hki_peers {
    _Atomic uint32_t users;
    uint32_t n;
    hki_peer *peer;
    hki_job *job;               /* NULL: they are threads */
    hki_flight_file *peer_file; /* for status queries; may be NULL */
    hki_tuned *tuned;           /* the choices that they have agreed on; NULL: none */
    uint32_t *hop_ns;           /* see comm/latency.c; NULL: not measured */
    bool oversubscribed; /* on some host ranks outnumber CPUs: agreed, since slot sizes depend on
                            it */
    bool may_probe;      /* the hosts have TCP links, and no rank has HOCKET_TUNE=off */
    bool declares_sites; /* HOCKET_SITE names them, or `auto` has found them */
    bool is_subgroup;    /* the launcher or framework has more ranks, whose hosts are unknown */
    struct hki_peers *origin; /* of a copy: the block that owns `job`, `tuned` and `hop_ns` */
    uint32_t copies;
} hki_peers;

/* Returns an empty block of the same job, or NULL. It keeps no other peer's memory mapped. */
hki_peers *hki_peer_block_new(hki_peers *, uint32_t capacity);
void hki_peer_block_add(hki_peers *, const hki_peer *);
/* Drops a reference. The last one frees the peers and their mappings; the last block, the job. */
void hki_peer_block_put(hki_engine *, hki_peers *);

#endif
