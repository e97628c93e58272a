/* SPDX-License-Identifier: Apache-2.0
 *
 * Encrypts what a link sends and receives, if the user wants that (HOCKET_SECURITY=private). It
 * stands between the link and its socket: bytes go in and come out as they do there, and travel in
 * sealed records. docs/internals/protocol.md is the standard for the bytes.
 *
 * A seal has buffers like those of the kernel. So bytes may still wait here when the link has none
 * left to send, or when the socket has none left to read. */
#ifndef HKI_TCP_SEAL_H
#define HKI_TCP_SEAL_H

#include "secure/noise.h"

#include <sys/types.h>

typedef struct hki_seal hki_seal;

/* For a connection whose ends have agreed on these keys. NULL without memory. */
hki_seal *hki_seal_new(const hki_sodium *, const hki_cipher *, const hki_noise_keys *);
void hki_seal_free(hki_seal *); /* it may be NULL */

/* Like hki_sock_write2 and hki_sock_read. -EBADMSG: somebody has changed what was sent. */
ssize_t hki_seal_write2(hki_seal *, int fd, const void *a, size_t an, const void *b, size_t bn);
ssize_t hki_seal_read(hki_seal *, int fd, void *bytes, size_t n);

/* Sends what waits here. false: something still does. -errno is reported by the next write. */
bool hki_seal_flush(hki_seal *, int fd);
bool hki_seal_unsent(const hki_seal *);
/* Is there something to read that the socket does not know of? */
bool hki_seal_unread(const hki_seal *);

#endif
