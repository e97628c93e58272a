/* SPDX-License-Identifier: Apache-2.0
 * Progress for a caller that polls instead of waiting. The engine's lock is held. */
#ifndef HKI_ENGINE_POLL_H
#define HKI_ENGINE_POLL_H

#include <stdbool.h>
#include <stdint.h>

struct hki_engine;

/* Describes the consecutive progress passes that have moved nothing. */
typedef struct hki_poll_backoff {
    uint64_t progress, unfinished; /* the engine's counters during them */
    uint64_t since_ns;             /* start of the first; 0: there is none */
    uint64_t pass_ns;              /* duration of the shortest, as others may have been preempted */
    uint64_t next_ns;              /* when the next is due; 0: at once */
} hki_poll_backoff;

/* Runs a progress pass, unless recent ones have moved nothing. `first`: the caller polls for this
 * operation for the first time, which always runs one. */
void hki_engine_poll(struct hki_engine *, bool first);
/* Checks timeouts and peers if that is due. Call it after a poll that did not end the operation. */
void hki_engine_poll_failures(struct hki_engine *, uint64_t now_us);

#endif
