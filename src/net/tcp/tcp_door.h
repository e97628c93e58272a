/* SPDX-License-Identifier: Apache-2.0
 *
 * A rank's listener. A connection stays in its acceptor (tcp_acceptor.h) until it has sent a hello,
 * and has authenticated if the job has a key. Then it becomes a link (tcp_link.h) whose inbox has
 * that hello, a reverse connection, or a status query.
 *
 * The engine's lock guards all of it.
 *
 * It holds at most 64 unauthenticated connections, and silently closes those meant for another
 * process. These hellos get no usual welcome:
 * - The communicator does not exist yet: up to 1024 hellos are held for 60 s.
 * - No descriptor is free: "wait", then close. With no queued messages, close after handshake
 *   message 2.
 * - The communicator has ended: "welcome", then FAIL or GOODBYE.
 * - The initiator's communicator has failed: FAIL follows its hello. */
#ifndef HKI_TCP_DOOR_H
#define HKI_TCP_DOOR_H

#include "net/tcp/tcp_acceptor.h"
#include "net/tcp/tcp_link.h"

#define HKI_GUESTS 64 /* pending connections */

/* NULL without memory. */
hki_acceptor *hki_door_open(hki_tcp *);
/* Closes all descriptors that wait there. forked: those of the parent, whose epoll set stays. */
void hki_door_close(hki_tcp *, bool forked);
/* Takes over a connection as if it had just been accepted. Returns true. */
bool hki_door_add(void *tcp, int fd);
/* Lets in all who have connected. */
void hki_door_accept(hki_tcp *);
/* Continues with a pending connection that is readable or has ended. */
void hki_door_hear(hki_pending *);

#endif
