/* SPDX-License-Identifier: Apache-2.0
 *
 * Delta encoding of the tables that the bootstrap root sends to every rank. Most bytes of a row
 * equal those of the row before, so they are left out.
 *
 * These are pure functions. A table has `bytes` in all, and `row_bytes` in each row.
 *
 * The encoding consists of runs, each of which begins with a byte b. If b is below 128, b + 1
 * literal bytes follow. Otherwise b - 127 bytes repeat those of the previous row, or are zero in
 * the first. */
#ifndef HKI_TABLE_CODEC_H
#define HKI_TABLE_CODEC_H

#include "base/base.h"

/* Returns the longest encoding of a table. */
static inline size_t hki_table_bound(size_t bytes) { return bytes + bytes / 128 + 1; }
/* Returns the length of the encoding. `out` has room for hki_table_bound. */
size_t hki_table_encode(const uint8_t *table, size_t bytes, size_t row_bytes, uint8_t *out);
/* Accepts any input. Returns false unless it encodes exactly `bytes`. */
bool hki_table_decode(const uint8_t *in, size_t in_bytes, uint8_t *table, size_t bytes,
                      size_t row_bytes);

#endif
