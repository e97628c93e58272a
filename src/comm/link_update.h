/* SPDX-License-Identifier: Apache-2.0
 *
 * Gives a communicator the rates of its links while the program uses it.
 *
 * After the first large collective, a thread runs the probe on a communicator of its own. The ranks
 * then agree on the last call that any of them has planned, and plan all later ones with the rates.
 * If the probe fails, nothing changes.
 *
 * Collectives from the second large one on are paused meanwhile, so that the links are idle. That
 * needs no agreement: a rank resumes them as soon as the probe stalls.
 *
 * The second large call waits for at most a quarter of its timeout. A group with a timeout below
 * 10 s sends no probe, because that could make it expire. Sends and calls with per-rank counts
 * never start one. A codec's `auto` in the environment probes during creation, unless sites are
 * declared. A process remembers its rate, so later groups on those hosts send no probe. The tune
 * file does not cache the rates of links that need several streams. */
#ifndef HKI_LINK_UPDATE_H
#define HKI_LINK_UPDATE_H

#include "comm/comm.h"

typedef enum hki_update_state {
    HKI_UPDATE_AWAITING_CALL,
    HKI_UPDATE_PROBING,
    HKI_UPDATE_AGREEING, /* this rank has proposed its last call, and plans no other */
    HKI_UPDATE_AGREED,
    HKI_UPDATE_ENDED
} hki_update_state;

typedef struct hki_link_update {
    hk_comm *comm;
    hk_comm *probe; /* NULL unless the thread uses it */
    hki_update_state state;
    pthread_t thread;
    void *(*run)(void *);
    atomic_bool is_cancelled;
    atomic_bool aborts_probe;
    bool delivers; /* this rank has agreed, and others may still need its part of the agreement */
    bool has_thread, probes_again, has_paused, has_short_timeout;
    uint32_t attempt;
    uint64_t timeout_us;
    uint64_t first_seq;          /* the large call after which the probe starts */
    uint64_t proposed, last_seq; /* the last call that is planned without the rates */
    hk_request *agreement;
    uint64_t pause_end_us, step_end_us, steps;
    hk_status doubt; /* the agreement has failed here, but may have succeeded elsewhere */
    uint32_t culprit;
    hki_link_facts of_host[];
} hki_link_update;

/* ---- link_update.c; the lock is held */
/* Precedes the planning of a collective, and may replace comm->layout. It can wait for one
 * all_reduce among the probe's threads, but never for another rank's program. */
void hki_link_update_apply(hk_comm *);
/* Starts the thread, resumes calls or cancels the probe, when due. comm->link_update is set. */
void hki_link_update_poll(hk_comm *);
/* Cancels the probe without waiting. After an agreement, only a failure aborts it: all ranks must
 * adopt the rates that this one has used. */
void hki_link_update_cancel(hk_comm *);
/* Cancels it, and waits until the other ranks have this one's part of an agreement. */
void hki_link_update_deliver(hk_comm *, uint64_t deadline_us);
/* Cancels it, and gives up the lock until its thread has ended. */
void hki_link_update_end(hk_comm *);
/* Counts the collectives that have a plan. Those of an open group have no number yet. */
uint64_t hki_planned_calls(const hk_comm *);
/* Moves on to that state, if it is a later one, and resumes the paused calls. */
void hki_link_update_advance(hki_link_update *, hki_update_state);
/* Waits for an agreement that is in progress. */
void hki_link_update_await(hki_link_update *);

/* ---- link_update_probe.c */
/* Notes a valid collective that is about to be issued. Returns whether calls that repeat it may
 * bypass this and hki_link_update_apply. The lock is held. */
bool hki_link_update_note(hk_comm *, const hki_call *, const hk_options *);
/* Learns the rates now, unless they are known. All ranks call it between the same collectives.
 * `again` probes in any case, also between distant hosts, and must precede all collectives. It
 * takes the lock. */
void hki_link_update_now(hk_comm *, uint64_t timeout_us, bool again);

#endif
