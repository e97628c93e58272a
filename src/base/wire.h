/* SPDX-License-Identifier: Apache-2.0
 * Reads and writes little-endian fields in byte buffers. */
#ifndef HKI_WIRE_H
#define HKI_WIRE_H

#include "base/base.h"
#include "base/escape.h"

#include <string.h>

/* Structs are sent as they are, and so are the elements of arrays. */
_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "hocket needs a little-endian machine");

static inline void hki_put16(uint8_t *p, uint16_t v) { memcpy(p, &v, sizeof v); }
static inline void hki_put32(uint8_t *p, uint32_t v) { memcpy(p, &v, sizeof v); }
static inline void hki_put64(uint8_t *p, uint64_t v) { memcpy(p, &v, sizeof v); }
#define HKI_LOAD(type, p) (*(type *)memcpy(&(type){0}, p, sizeof(type)))
static inline uint16_t hki_get16(const uint8_t *p) { return HKI_LOAD(uint16_t, p); }
static inline uint32_t hki_get32(const uint8_t *p) { return HKI_LOAD(uint32_t, p); }
static inline uint64_t hki_get64(const uint8_t *p) { return HKI_LOAD(uint64_t, p); }
/* Text of at most n bytes including its end; whatever came, out is terminated. */
static inline void hki_put_text(uint8_t *p, const char *text, size_t n)
{
    memset(p, 0, n);
    memcpy(p, text, hki_utf8_prefix(text, n - 1));
}
static inline void hki_get_text(const uint8_t *p, char *text, size_t n)
{
    const char *in = (const char *)p; /* it will be printed */
    memset(text, 0, n);
    hki_escape_as(text, n, in, hki_utf8_prefix(in, n - 1), HKI_TERMINAL);
}
/* Does the same in place, for an array of char. */
#define HKI_SANITIZE(text)                                                                         \
    hki_get_text(memcpy((uint8_t[sizeof(text)]){0}, text, sizeof(text)), text, sizeof(text))

#endif
