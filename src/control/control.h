/* SPDX-License-Identifier: Apache-2.0
 * Opens the control plane, which then serves through its interface, net/board.h. */
#ifndef HKI_CONTROL_H
#define HKI_CONTROL_H

#include "net/routes.h"

/* Opens the routes to peers; shape and peers are set, the rest is zero. `control` is the process's
 * control plane, or NULL if all ranks are local. `wanted` is a transport id. false: `with` says
 * why; close and free them all the same. */
bool hki_routes_open(hki_routes *, hki_joining with, hki_end *control, uint32_t wanted);

/* The listener and connections of a process, shared by its communicators. */
HKI_EXPORT extern const hki_end_ops hki_control_plane;

/* Return the two sides of a communicator's control plane, or NULL on failure. Their transports are
 * shared memory and TCP until the caller sets others. `own` is the local side's status block. */
hki_board *hki_control_join_local(const hki_joining *);
hki_board *hki_control_join_remote(const hki_joining *, hki_end *control, hki_bulletin *own);

/* Returns the round trip to the most distant peer of this process so far; 0 for NULL or a mock.
 * The kernel measures it, so it needs no link probe, and differs between ranks. */
uint64_t hki_control_round_trip_us(hki_board *remote);
/* Stops monitoring the path to a process without which the job continues. With the last process of
 * a host, it forgets the faults of that host's paths. Accepts NULL or a mock. */
void hki_control_exclude(hki_board *remote, uint64_t token);
/* Takes over the bootstrap connection with a rank. Until a control link is up, only its end can
 * show the death of a process that cannot be dialed. `seal` may be NULL. */
struct hki_seal;
void hki_control_keep_bootstrap(hki_board *remote, uint32_t rank, int fd, struct hki_seal *seal);
/* Passes on the latency and the streams that the bootstrap has found. */
void hki_control_set_shape(hki_board *remote, const hki_shape *);

#endif
