/* SPDX-License-Identifier: Apache-2.0
 *
 * Reverse connections, for a process that others cannot connect to, as behind NAT.
 *
 * That process keeps a few authenticated connections open to each peer. The peer takes one where it
 * would have called connect(), and the process then treats its end as newly accepted. So the usual
 * handshake follows, and nothing else knows who has dialed. The engine's lock is held.
 *
 * It keeps four per peer, whose hello has HKI_REVERSE_CHANNEL. An end of file on them counts as
 * a refusal if a busy connection has ended too, or if they are not replaced within 2 s. */
#ifndef HKI_TCP_REVERSE_H
#define HKI_TCP_REVERSE_H

#include "net/tcp/tcp_link.h"

typedef struct hki_reverse_socket hki_reverse_socket;

/* Keeps connections open to that peer, for as long as any communicator has it. */
void hki_reverse_offer(hki_tcp_comm *, uint32_t peer);
/* Takes over such a connection after its handshake. */
void hki_reverse_accept(hki_tcp *, int fd, const hki_hello *);
/* Returns whether that process offers connections to this one. */
bool hki_reverse_is_offered(const hki_tcp *, uint64_t token);
/* Returns one for a link, or -EAGAIN. Returns -ECONNREFUSED if the process has closed them: they
 * have ended together with a busy link, or were not replaced. */
int hki_reverse_take(const hki_link *);

/* Returns a connection that the peer has taken, to be treated as accepted, or -1. */
int hki_reverse_on_ready(hki_reverse_socket *);
/* Several transport contexts can share an epoll set. */
hki_tcp *hki_reverse_owner(const hki_reverse_socket *);
/* Replaces the connections that have failed. */
void hki_reverse_sweep(hki_tcp *, uint64_t now_us);
/* Closes those to processes that no communicator has any more. */
void hki_reverse_prune(hki_tcp *);
/* Closes a forked child's copies of the descriptors. */
void hki_reverse_forked(hki_tcp *);

#endif
