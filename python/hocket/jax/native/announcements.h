/* SPDX-License-Identifier: Apache-2.0
 *
 * Matches calls once several threads communicate. Members announce each call to the group's first
 * rank, which pairs it with a call of its own and replies with its turn.
 *
 * Calls of one instruction match if their run ids do. If no worker thread has started that
 * instruction, XLA has ordered them, so they match whatever their run ids. */
#ifndef HOCKET_XLA_ANNOUNCEMENTS_H
#define HOCKET_XLA_ANNOUNCEMENTS_H

#include "matching.h"

/* Python calls it with a module's checksum and each of its tags, before a worker thread starts it.
 */
hk_status hki_xla_add_worker_key(int key);

/* Waits until all members have this call, and it is its turn. The group is locked, except while it
 * waits. With HK_MISMATCH it sets g->mismatch. */
hk_status announcements_match(group *, const call_id *);
/* Destroy the communicator first. */
void announcements_free(group *);

#endif
