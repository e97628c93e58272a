/* SPDX-License-Identifier: Apache-2.0
 *
 * Relays the files of comm/recovery/join_dir.h between the launchers of a job, so that its hosts
 * need no shared folder. A launcher with a running member is a server. One without is a client,
 * which repeats its ranks' requests to a server until that replies with their offers.
 *
 * Each connection carries one hki_join_message in each direction. It is always authenticated and
 * encrypted with the secret file, because an offer admits its holder to the job.
 *
 * A client fails when no host has a member any more. If some hosts are silent, it first waits for
 * HOCKET_INIT_TIMEOUT. */
#ifndef HOCKET_LAUNCH_RELAY_H
#define HOCKET_LAUNCH_RELAY_H

#include "launch.h"

#include "bootstrap/stream.h"
#include "comm/recovery/join_dir.h"

#define RELAY_EXCHANGE_US 3000000 /* for one message and its reply */

typedef struct launch_relay {
    const char *dir;
    uint16_t port;
    hki_proof *proof;
    hki_join_header own;
} launch_relay;

/* Returns whether two launchers run the same job, by the rules for the nodes of a bootstrap. */
bool launch_relay_is_same_job(const hki_join_header *, const hki_join_header *);
/* Returns 0 or -errno. */
int launch_relay_send(hki_stream *, const hki_join_message *, uint64_t deadline_us);
/* Serves for as long as `*has_member` is set. */
void launch_relay_serve(const launch_relay *, const atomic_bool *has_member);

#endif
