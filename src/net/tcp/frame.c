/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/frame.h"

#include "base/wire.h"

#include <string.h>

#define FRAME_MAGIC 0x6b68u     /* "hk" */
#define HELLO_MAGIC 0x6f6c6b68u /* "hklo" */

#if defined(__x86_64__)
#include <nmmintrin.h>
__attribute__((target("sse4.2"))) static uint32_t crc_by_instruction(const uint8_t *p, size_t n)
{
    uint64_t crc = 0xffffffff;
    for (uint64_t word; n >= 8; p += 8, n -= 8) {
        memcpy(&word, p, 8);
        crc = _mm_crc32_u64(crc, word);
    }
    for (; n--; p++)
        crc = _mm_crc32_u8((uint32_t)crc, *p);
    return ~(uint32_t)crc;
}
#endif

/* Four bits at a time: the table fits one cache line, heads are 60 bytes. */
uint32_t hki_crc32c(const void *bytes, size_t n)
{
    static const uint32_t table[16] = {0x00000000, 0x105ec76f, 0x20bd8ede, 0x30e349b1,
                                       0x417b1dbc, 0x5125dad3, 0x61c69362, 0x7198540d,
                                       0x82f63b78, 0x92a8fc17, 0xa24bb5a6, 0xb21572c9,
                                       0xc38d26c4, 0xd3d3e1ab, 0xe330a81a, 0xf36e6f75};
    uint32_t crc = ~0u;
#if defined(__x86_64__)
    if (__builtin_cpu_supports("sse4.2")) return crc_by_instruction(bytes, n);
#endif
    for (const uint8_t *p = bytes; n--; p++) {
        crc ^= *p;
        crc = table[crc & 15] ^ crc >> 4;
        crc = table[crc & 15] ^ crc >> 4;
    }
    return ~crc;
}

/* magic u16 | version u8 | kind u8 | bytes u32 | seq u64 | fingerprint u64 | signature 32 | extra
 * u32 | crc u32 */
void hki_frame_pack(const hki_frame *f, uint8_t o[HKI_FRAME_HEAD])
{
    hki_put16(o, FRAME_MAGIC);
    o[2] = HKI_WIRE_VERSION;
    o[3] = f->is_shared ? HKI_FRAME_SHARED
                        : (uint8_t)(f->kind | f->compressed << 5 | f->fragment << 6);
    hki_put32(o + 4, f->bytes | (uint32_t)f->channel << 16 | (uint32_t)f->released << 24);
    hki_put64(o + 8, f->seq);
    hki_put64(o + 16, f->fingerprint);
    memcpy(o + 24, f->signature, 32);
    hki_put32(o + 56, f->extra);
    hki_put32(o + 60, hki_crc32c(o, 60));
}

bool hki_frame_parse(const uint8_t i[HKI_FRAME_HEAD], size_t max_bytes, hki_frame *f)
{
    if (hki_get16(i) != FRAME_MAGIC || i[2] != HKI_WIRE_VERSION ||
        hki_get32(i + 60) != hki_crc32c(i, 60))
        return false;
    f->is_shared = i[3] == HKI_FRAME_SHARED;
    f->kind = f->is_shared ? HKI_FRAME_DATA : i[3] & 31;
    f->channel = f->is_shared ? i[6] : 0;
    f->released = f->is_shared ? i[7] : 0;
    f->compressed = i[3] & 32;
    f->fragment = i[3] >> 6;
    f->bytes = f->is_shared ? hki_get16(i + 4) : hki_get32(i + 4);
    f->seq = hki_get64(i + 8);
    f->fingerprint = hki_get64(i + 16);
    memcpy(f->signature, i + 24, 32);
    f->extra = hki_get32(i + 56);
    if ((f->fragment || f->compressed) &&
        (f->kind != HKI_FRAME_DATA || f->fragment > HKI_FRAGMENT_LAST || !f->bytes))
        return false;
    if (f->kind == HKI_FRAME_DATA) return f->bytes <= max_bytes;
    if (f->kind == HKI_FRAME_TUNNEL) return f->bytes <= HKI_TUNNEL_BYTES;
    return f->kind > HKI_FRAME_DATA && f->kind < HKI_FRAME_SHARED &&
           f->bytes == hki_frame_payload_bytes(f->kind);
}

void hki_hello_pack(const hki_hello *given, uint8_t o[HKI_HELLO])
{
    hki_hello h = *given;
    h.magic = HELLO_MAGIC;
    h.version = HKI_WIRE_VERSION;
    h.crc = hki_crc32c(&h, offsetof(hki_hello, crc));
    memcpy(o, &h, sizeof h);
}

bool hki_hello_parse(const uint8_t i[HKI_HELLO], hki_hello *h)
{
    memcpy(h, i, sizeof *h);
    return h->magic == HELLO_MAGIC && h->version == HKI_WIRE_VERSION && h->welcome <= 3 &&
           h->crc == hki_crc32c(h, offsetof(hki_hello, crc));
}
