/* SPDX-License-Identifier: Apache-2.0
 *
 * Explains that one call of a rank holds back another. Without that, a deadlock would show only
 * calls that all have their counterparts. The engine's lock is held. */
#ifndef HKI_HOLD_H
#define HKI_HOLD_H

#include "failure/text.h"
#include "task/task.h"

/* Returns the oldest hold that may block the program or its peers, for the flight record. */
hk_flight_hold hki_hold_record(const hki_tasks *);
/* Appends sentences about that hold, if there is one, to a text that lacks its last period. */
void hki_hold_append(const hki_tasks *, char *text, size_t capacity);

#endif
