/* SPDX-License-Identifier: Apache-2.0
 * Values from another rank: any bytes decode to some values, by every codec, and nothing beyond the
 * bytes and the values is touched. The first byte chooses the codec; the others are as many values
 * as they can be. */
#include "codec/codec.h"

#include "kern/kern.h"
#include "target.h"

/* The most values that `bytes` can hold. */
static size_t values_in(const hki_codec *c, size_t bytes)
{
    size_t count = 0;
    for (size_t step = (size_t)1 << 20; step; step /= 2)
        if (c->bytes(count + step) <= bytes) count += step;
    return count;
}

/* Exactly sized, so that a sanitizer sees what reads or writes beyond. */
static void decode(const hki_codec *c, const char *isa, const uint8_t *data, size_t count,
                   float *expected)
{
    const size_t bytes = c->bytes(count), room = count * sizeof(float);
    uint8_t *from = malloc(bytes + !bytes);
    float *to = malloc(room + !room);
    if (!from || !to || !hki_kern_init(isa)) abort();
    memcpy(from, data, bytes);
    c->decode(to, from, count);
    if (!strcmp(isa, "ref"))
        memcpy(expected, to, room);
    else if (memcmp(expected, to, room) != 0)
        abort();
    free(from);
    free(to);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    size_t codecs = 0;
    if (!size) return 0;
    while (hki_codecs[codecs])
        codecs++;
    const hki_codec *c = hki_codecs[data[0] % codecs];
    const size_t count = values_in(c, size - 1);
    float *expected = malloc(count * sizeof(float) + 1);
    if (!expected) abort();
    decode(c, "ref", data + 1, count, expected);
    for (const hki_isa *const *p = hki_isas; *p; p++)
        if ((*p)->usable()) decode(c, (*p)->name, data + 1, count, expected);
    free(expected);
    hki_kern_init(NULL);
    return 0;
}
