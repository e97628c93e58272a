/* SPDX-License-Identifier: Apache-2.0
 * A set of ranks of a communicator of any size, and its compressed form for fixed-size records. */
#ifndef HKI_RANK_SET_H
#define HKI_RANK_SET_H

#include "base/base.h"

#define HKI_MAX_RANKS 65536

/* All zeros is the empty set. */
typedef struct hki_rank_set {
    uint32_t count; /* after unpacking, includes the members that did not fit */
    uint64_t bits[HKI_MAX_RANKS / 64];
} hki_rank_set;

void hki_rank_set_add(hki_rank_set *, uint32_t rank);
bool hki_rank_set_has(const hki_rank_set *, uint32_t rank);
/* Returns the lowest member at or above `from`, or HKI_MAX_RANKS. */
uint32_t hki_rank_set_next(const hki_rank_set *, uint32_t from);
/* Appends "0-4, 6, 7", followed by " and 36 more" if not all members fit. */
void hki_rank_set_text(const hki_rank_set *, hki_writer *out);

/* Writes the count, then the gap before and the length of each range, as Elias gamma codes. Keeps
 * the lowest ranges if `bytes` is too small; 6 bytes plus 1.5 bits per rank always suffice. The
 * codes fill each byte from bit 0, and the first gap is stored plus 1. */
void hki_rank_set_pack(const hki_rank_set *, uint8_t *out, size_t bytes);
/* Accepts any input. */
void hki_rank_set_unpack(const uint8_t *in, size_t bytes, hki_rank_set *);

#endif
