/* SPDX-License-Identifier: Apache-2.0
 *
 * Lets the bootstrap root connect to a rank that cannot connect to it.
 *
 * The rank listens, and its address reaches the root by the channel that has carried the id. If the
 * rank has not joined 250 ms later, the root dials it and sends the address's job number (8 bytes).
 * Then both act as if the rank had dialed, so the authentication is the usual one. The rank
 * closes any connection that begins with other bytes.
 *
 * `job` is that of the bootstrap's id. Any thread may call these functions, and none waits. */
#ifndef HKI_CONNECT_BACK_H
#define HKI_CONNECT_BACK_H

#include "bootstrap/rendezvous.h"

/* Notes that `rank` listens at `address`. With a listener, which it takes, this process accepts
 * there. With -1 it dials. Ignores lack of memory. */
void hki_connect_back_add(uint64_t job, uint32_t rank, const hki_rendezvous_address *address,
                          int listener);
/* Forgets the address of `rank`, or on the root all, and closes their sockets. */
void hki_connect_back_end(uint64_t job, uint32_t rank, bool is_root);

/* ---- The rank */
bool hki_connect_back_listens(uint64_t job, uint32_t rank, char shown[HKI_RENDEZVOUS_TEXT]);
/* Returns a connection from the root, or -EAGAIN. */
int hki_connect_back_accept(uint64_t job, uint32_t rank);

/* ---- The root */
/* Advances the attempts. Returns a connection to be treated as accepted, or -1. */
int hki_connect_back_dial(uint64_t job, bool (*has_joined)(const hki_rendezvous *, uint32_t rank),
                          const hki_rendezvous *);
/* Appends a sentence about the first rank that could not be reached, if there is one. */
void hki_connect_back_explain(uint64_t job, hki_writer *);

#endif
