/* SPDX-License-Identifier: Apache-2.0
 * Measures the links between hosts, and how many parallel TCP streams it takes to fill them. */
#ifndef HKI_LINK_PROBE_H
#define HKI_LINK_PROBE_H

#include "comm/comm.h"

/* Ranks exchange this. */
typedef struct hki_link_result {
    uint32_t mb_per_s;     /* of this host's link; 0: unknown */
    uint32_t streams;      /* 0: unknown */
    uint32_t timed_out;    /* 1: a transfer did not finish */
    uint32_t next_is_near; /* of the stream probe; 1: the next host is in the same site */
} hki_link_result;

/* All ranks call this without the lock, but only the first of each host takes part and gets a
 * result. Each `attempt` has its own connections. `timeout_us` is that of each transfer, and none
 * starts after `end_us`. The streams are unknown only after a failure. */
hki_link_result hki_link_probe(hk_comm *, uint32_t attempt, uint64_t timeout_us, uint64_t end_us);

/* From this latency on, hki_stream_probe replaces it. */
#define HKI_STREAM_PROBE_NS 1000000
#define HKI_HOST_STREAMS 4 /* that a host then uses at least, to all others together */

/* Returns whether plans treat a link of this rate as slower than the best. */
static inline bool hki_link_is_slower(uint32_t rate, uint32_t best) { return rate < best / 4 * 3; }

#endif
