/* SPDX-License-Identifier: Apache-2.0
 * Tells the user, once per process, that HOCKET_SITE would halve the traffic on busy uplinks. */
#ifndef HKI_SITE_HINT_H
#define HKI_SITE_HINT_H

#include "base/base.h"

struct hk_request;

/* Of a communicator's large collectives, on its rank 0. */
typedef struct hki_site_hint {
    uint64_t first_us, last_us, busy_us;
    double bytes, least_bytes; /* that have crossed an uplink; with declared sites */
} hki_site_hint;

/* Counts a finished collective whose plan has a `site_gain`. The engine's lock is held. */
void hki_site_hint_count(hki_site_hint *, const struct hk_request *);

#endif
