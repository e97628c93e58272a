/* SPDX-License-Identifier: Apache-2.0
 * The statistics and traces of a communicator. The engine's lock is held. */
#ifndef HKI_COMM_STATS_H
#define HKI_COMM_STATS_H

#include "base/base.h"

struct hki_poller;

void hki_comm_stats_open(hk_comm *);  /* before anybody knows it */
void hki_comm_stats_close(hk_comm *); /* its ports are still there */
void hki_comm_stats(const hk_comm *, hk_stats_t *);
/* Returns the name of the counter that gives this rank's site in a trace, or NULL without sites. */
const char *hki_comm_site_counter(const hk_comm *);
/* Joins or leaves the engine's live trace. */
void hki_comm_set_live_trace(struct hki_poller *, bool on);

#endif
