/* SPDX-License-Identifier: Apache-2.0
 * A compressed message from another rank. Both forms of the decoder must agree on it, and any bytes
 * must survive compression. */
#include "kern/lossless.h"

#include "kern/kern.h"
#include "target.h"

enum { CAPACITY = 40000 };

static void round_trip(const uint8_t *data, size_t size)
{
    uint8_t *compressed = malloc(size + HKI_LOSSLESS_SLACK), *back = malloc(size);
    if (!compressed || !back) abort();
    const size_t n = hki_lossless_compress(compressed, data, size);
    if (n && (hki_lossless_decompress(back, size, compressed, n) != size ||
              memcmp(back, data, size) != 0))
        abort();
    free(compressed);
    free(back);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static uint8_t plain[CAPACITY], vectors[CAPACITY];
    hki_kern_init("ref");
    const size_t n = hki_lossless_decompress(plain, CAPACITY, data, size);
    hki_kern_init(NULL);
    if (hki_lossless_decompress(vectors, CAPACITY, data, size) != n ||
        memcmp(plain, vectors, n) != 0)
        abort();
    if (n) round_trip(plain, n);
    if (size) round_trip(data, size);
    return 0;
}
