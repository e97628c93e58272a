/* SPDX-License-Identifier: Apache-2.0
 *
 * The constructors and the teardown of a communicator. Each constructor determines the members and
 * calls hki_comm_create. Arguments are valid and stay the caller's, *comm is NULL on entry, and the
 * engine's lock is not held. A failure sets the text of hk_last_error. */
#ifndef HKI_LIFECYCLE_H
#define HKI_LIFECYCLE_H

#include "bootstrap/rendezvous.h"
#include "comm/comm.h"

/* Bootstraps at the address that an hk_id holds. */
hk_status hki_comm_create_id(hk_comm **, hki_rendezvous_address *, uint32_t ranks, uint32_t rank,
                             const hk_config *);
/* Does the same with the settings of `parent`, if that is not NULL. A failure of the parent cancels
 * the call, and the new communicator is aborted with it until hki_comm_abort_with ends that. */
hk_status hki_comm_create_like(hk_comm *parent, hk_comm **, hki_rendezvous_address *,
                               uint32_t ranks, uint32_t rank, const hk_config *);
/* Creates an isolated and unrecorded communicator of the same ranks, or returns NULL. `key` is
 * above 2^62, so that no split or group has its uid. */
hk_comm *hki_comm_create_private(const hk_comm *, uint64_t key, uint64_t timeout_us);
/* Aborts a communicator now, unless it finds another failure first. The lock is held. */
void hki_comm_break(hk_comm *);
/* Makes a communicator abort once that flag is set, which must outlive this use. NULL ends it. */
void hki_comm_abort_with(hk_comm *, const atomic_bool *aborted);
/* Aborts and destroys a communicator that the program has never seen, without a message. */
void hki_comm_discard(hk_comm *);

/* Sets hki_peer.flags for the next bootstrap of the calling thread. */
HKI_EXPORT void hki_comm_set_bootstrap_flags(uint32_t);

/* These implement the public functions of the same names. */
hk_status hki_comm_create_env(hk_comm **, const hk_config *);
hk_status hki_comm_create_local(hk_comm **, uint32_t n, const hk_config *);
hk_status hki_comm_split(hk_comm *parent, int color, int key, hk_comm **);
hk_status hki_comm_create_group(hk_comm *parent, const int *ranks, uint32_t n, int tag, hk_comm **);
hk_status hki_comm_shrink(hk_comm *, uint64_t step, hk_comm **, hk_agreement *);
hk_status hki_comm_grow(hk_comm *, uint32_t ranks, const hk_id *, uint32_t rank, hk_comm **,
                        const hk_config *);
hk_status hki_comm_destroy(hk_comm *);
void hki_comm_abort(hk_comm *);
void hki_comm_leave(hk_comm *);
void hki_fail(const char *reason);
/* Implement hk_comm_in_flight and hk_comm_closing. The lock is held. */
bool hki_comm_in_flight(const hk_comm *);
bool hki_comm_closing(hk_comm *);
/* Returns how long a rank that ends now may wait for its peers to acknowledge the data of finished
 * operations. The lock is held. */
uint64_t hki_comm_delivery_us(const hk_comm *);

#endif
