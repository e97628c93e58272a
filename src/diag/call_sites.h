/* SPDX-License-Identifier: Apache-2.0
 * Finds where the program has made a recorded call. */
#ifndef HKI_CALL_SITES_H
#define HKI_CALL_SITES_H

#include "diag/recorder.h"

/* Returns the site of the record's call with this number, from 0, or NULL. */
const hk_flight_site *hki_site_of_number(const hk_flight_context *, uint32_t comm, uint64_t number);
/* Returns whether `call` is the one with that `seq`. A collective may be of another operation. */
bool hki_is_call(const hk_flight_call *call, uint32_t comm, uint8_t op, uint64_t seq);
/* Returns the site of a call of this process, or NULL. The engine's lock is held. */
const hk_flight_site *hki_site_of_own_call(const hki_recorder *, uint64_t uid, uint8_t op,
                                           uint64_t seq);

#endif
