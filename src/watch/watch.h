/* SPDX-License-Identifier: Apache-2.0
 * Implements unstable/watch.h. */
#ifndef HKI_WATCH_H
#define HKI_WATCH_H

#include "comm/comm.h"
#include "comm/records/flight.h"
#include "task/watch.h"

#include <hocket/unstable/watch.h>

/* ---- monitor.c */
/* Mutes the log of the calling thread, for a bootstrap whose failure does not end the job. */
HKI_EXPORT void hki_watch_mute(void);
/* Waits a moment for the cause of each call that has failed. Call it before the process ends. A
 * clean exit also waits to compare the last calls, and takes those in flight for done. */
HKI_EXPORT void hki_watch_settle(int is_clean_exit);

/* ---- calls.c; the engine's lock is held */
void hki_watch_finish(hk_request *, hk_status);
/* Records the site of the record's call `number`, from 0, again if later ones have displaced it. */
void hki_watch_keep_site(hk_comm *, uint64_t number, const hk_call_site *);

/* ---- mismatch.c; the lock is not held */
/* Ends the process if the communicator has failed of a mismatch, or a rank has ended with one. */
void hki_watch_explain(hki_watch *);
/* Compares a call that has waited long with its peer's, if their sizes are in no fingerprint. */
void hki_watch_compare_sizes(hki_watch *);

/* ---- pairs.c */
/* Returns whether a send and a receive, by these ranks of one communicator, belong together. */
bool hki_watch_are_pair(const hk_flight_signature *a, uint32_t a_rank, const hk_flight_signature *b,
                        uint32_t b_rank);
/* Returns whether such a pair, or two calls of all_to_all, have sizes that cannot be right. */
bool hki_watch_sizes_conflict(const hk_flight_signature *, const hk_flight_signature *);

#endif
