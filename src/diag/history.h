/* SPDX-License-Identifier: Apache-2.0
 * Writes the history of a flight record. The engine's lock guards it. */
#ifndef HKI_HISTORY_H
#define HKI_HISTORY_H

#include "diag/recorder.h"

/* Adds or updates a wait, if it is long. `calls_before` is the call counter at its begin. */
HKI_EXPORT void hki_history_add_wait(hki_flight_record *, const hk_flight_comm *,
                                     uint64_t calls_before);
/* Adds a sample, or extends the one with the same line and calls. That one's activity changes only
 * if `is_repeated`: a blocked thread also runs for a moment, as when a signal wakes it. */
HKI_EXPORT void hki_history_add_sample(hki_flight_record *, const hk_flight_sample *,
                                       uint32_t thread, bool is_repeated);
/* Sets the stack of the site that is about to be added. */
void hki_history_add_stack(hki_recorder *, const hk_flight_stack *);
/* Notes that the program has been handling a signal since then. */
HKI_EXPORT void hki_history_interrupt(hki_flight_record *, int signal, uint64_t since_ns);
/* Returns whether it may still be doing so. */
HKI_EXPORT bool hki_history_is_interrupted(const hki_flight_record *);

#endif
