/* SPDX-License-Identifier: Apache-2.0
 * Measures the links between hosts, and how many parallel TCP streams it takes to fill them. All
 * ranks of a communicator that carries nothing else call these, without the lock. */
#ifndef HKI_LINK_PROBE_H
#define HKI_LINK_PROBE_H

#include "comm/comm.h"

/* From this latency on, a probe takes many seconds and gives only a lower bound. */
#define HKI_DISTANT_NS 1000000

/* Returns the result for this rank's host; zeros after a failure. */
hki_link_facts hki_link_probe(hk_comm *);
/* Gives each host the highest values of its ranks. Returns false after a failure. */
bool hki_link_share(hk_comm *, hki_link_facts own, hki_link_facts *of_host);

/* Returns whether plans treat a link of this rate as slower than the best. */
static inline bool hki_link_is_slower(uint32_t rate, uint32_t best) { return rate < best / 4 * 3; }

#endif
