/* SPDX-License-Identifier: Apache-2.0
 * Words the network faults of flight records. */
#ifndef HKI_PATH_VERDICT_H
#define HKI_PATH_VERDICT_H

#include "diag/recorder.h"

/* Cuts a host name that is too long, and omits a site name that does not fit after it. */
void hki_path_set_names(hk_path_end *, const char *host, const char *site);
/* Makes a path from a file or a peer safe to use. */
void hki_path_sanitize(hk_flight_path *);
/* Names the host, the pair of hosts or the uplink behind `n` faulty paths, at least one. */
void hki_path_verdict_of(const hk_flight_path *const *, size_t n, int is_past, hk_path_verdict *);
/* Returns false if this process knows of no current fault. The engine's lock is held. */
bool hki_path_verdict(const hki_recorder *, hk_path_verdict *);
/* Appends ". SUMMARY. REMEDY" of that fault to a message. */
void hki_path_append(const hki_recorder *, char *text, size_t capacity);
/* Returns true once for each kind of fault, until the process knows of none. The caller then logs
 * it. The engine's lock is held. */
bool hki_path_take_warning(hki_recorder *);
/* Ends that suppression if the faults are over. */
void hki_path_rearm_warning(hki_recorder *);

#endif
