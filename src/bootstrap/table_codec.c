/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/table_codec.h"

#include <string.h>

#define MAX_RUN 128U
#define REPEAT 0x80U /* in a run's first byte, whose other bits are its length minus 1 */

static uint8_t byte_above(const uint8_t *table, size_t at, size_t row_bytes)
{
    return at < row_bytes ? 0 : table[at - row_bytes];
}

static size_t count_repeated(const uint8_t *table, size_t at, size_t end, size_t row_bytes)
{
    size_t n = 0;
    while (at + n < end && table[at + n] == byte_above(table, at + n, row_bytes))
        n++;
    return n;
}

/* Only two or more repeated bytes end a literal run, so that they pay for the next run's length. */
size_t hki_table_encode(const uint8_t *table, size_t bytes, size_t row_bytes, uint8_t *out)
{
    size_t written = 0;
    for (size_t at = 0, n; at < bytes; at += n) {
        const size_t end = hki_min(at + MAX_RUN, bytes);
        n = count_repeated(table, at, end, row_bytes);
        if (n >= 2) {
            out[written++] = (uint8_t)(REPEAT | (n - 1));
            continue;
        }
        n = 1;
        while (at + n < end &&
               count_repeated(table, at + n, hki_min(at + n + 2, bytes), row_bytes) < 2)
            n++;
        out[written++] = (uint8_t)(n - 1);
        memcpy(out + written, table + at, n);
        written += n;
    }
    return written;
}

bool hki_table_decode(const uint8_t *in, size_t in_bytes, uint8_t *table, size_t bytes,
                      size_t row_bytes)
{
    size_t at = 0;
    for (size_t next = 0; next < in_bytes;) {
        const bool repeats = in[next] & REPEAT;
        const size_t n = in[next++] % MAX_RUN + 1;
        if (n > bytes - at || (!repeats && n > in_bytes - next)) return false;
        for (const size_t end = at + n; at < end; at++)
            table[at] = repeats ? byte_above(table, at, row_bytes) : in[next++];
    }
    return at == bytes;
}
