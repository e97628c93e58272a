/* SPDX-License-Identifier: Apache-2.0
 *
 * Gives a communicator the rates of its links while the program uses it.
 *
 * After the first large collective, a thread runs the probe on a communicator of its own. The ranks
 * then agree on the last call that any of them has planned, and plan all later ones with the rates.
 * If the probe fails, nothing changes.
 *
 * Collectives from the second large one on are paused meanwhile, so that the links are idle. That
 * needs no agreement: a rank resumes them as soon as the probe stalls. */
#ifndef HKI_LINK_UPDATE_H
#define HKI_LINK_UPDATE_H

#include "comm/comm.h"

/* ---- The lock is held */
/* Precedes the planning of a collective, and may replace comm->layout. It can wait for one
 * all_reduce among the probe's threads, but never for another rank's program. */
void hki_link_update_apply(hk_comm *);
/* Notes a valid collective that is about to be issued. Returns whether calls that repeat it may
 * bypass these two functions. */
bool hki_link_update_note(hk_comm *, const hki_call *, const hk_options *);
/* Starts the thread, resumes calls or cancels the probe, when due. comm->link_update is set. */
void hki_link_update_poll(hk_comm *);
/* Cancels the probe without waiting. */
void hki_link_update_cancel(hk_comm *);
/* Cancels it, and gives up the lock until its thread has ended. */
void hki_link_update_end(hk_comm *);
/* Returns what this process has learned of its host's link, if that covers all hosts of `comm`. */
hki_link_facts hki_link_stored(const hk_comm *);

/* ---- The lock is not held */
/* Learns the rates now, unless they are known. All ranks call it between the same collectives.
 * `again` probes in any case, also between distant hosts, and must precede all collectives. */
void hki_link_update_now(hk_comm *, uint64_t timeout_us, bool again);

#endif
