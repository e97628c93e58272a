/* SPDX-License-Identifier: Apache-2.0
 * Gives a rank the flight records of its peers. That of a remote peer is saved beside its own, so
 * that this host can explain the job after its end. Call these without the engine's lock. */
#ifndef HKI_PEER_RECORDS_H
#define HKI_PEER_RECORDS_H

#include "diag/flight_files.h"
#include "comm/records/flight.h"

#define HKI_FLIGHT_COPY "-copy" HKI_FLIGHT_RECORD

/* Returns a record to free, or NULL. `own_path` is this rank's record. A remote peer is asked only
 * if the saved copy is older than `max_age_ns`. */
HKI_EXPORT hk_flight *hki_peer_record(const char *own_path, uint64_t token, uint64_t max_age_ns);
/* Links a local rank's record as its copy, which stays even if that rank ends well. A late rank
 * may do so at any moment, without noticing the signal that ends its job. */
HKI_EXPORT void hki_peer_record_keep(const char *own_path, uint64_t token);
HKI_EXPORT void hki_peer_record_remove_copy(const char *own_path, uint64_t token);

#endif
