/* SPDX-License-Identifier: Apache-2.0
 * HOCKET_LOSSLESS. The sender alone decides, message by message, before striping and encryption.
 * The engine's lock is held.
 *
 * While computation hides the transfer, or the program only polls, `auto` compresses only
 * messages that are mostly zeros. `hocket perf`, `tune` and the link probe never compress. */
#ifndef HKI_TCP_LOSSLESS_H
#define HKI_TCP_LOSSLESS_H

#include "net/tcp/tcp_shared.h"

#define HKI_LOSSLESS_BYTES ((size_t)16 << 10) /* the shortest message that is compressed */
_Static_assert(HKI_LOSSLESS_BYTES > HKI_SHARED_BYTES, "only accepted links can decompress");

/* Compresses a message for `copies` peers into hki_link_compressed, if that saves time on the
 * link to one of them. Returns its new length, or 0. */
size_t hki_tcp_compress(const hki_link *, const uint8_t *payload, size_t bytes, uint32_t copies);
/* Returns the original length, or 0 if the message is damaged or that exceeds `capacity`. */
size_t hki_tcp_decompress(uint8_t *to, size_t capacity, const uint8_t *message, size_t bytes);

#endif
