/* SPDX-License-Identifier: Apache-2.0
 * Packs and parses setup messages, immediate data, headers and grants. */
#include "net/ib/ib_wire.h"

#include "base/wire.h"

#include <endian.h>

void hki_ib_setup_pack(const hki_ib_setup *setup, uint8_t out[HKI_SETUP_BYTES])
{
    const hki_ib_address *a = &setup->address;
    memset(out, 0, HKI_SETUP_BYTES);
    out[0] = setup->flags;
    out[1] = setup->channel;
    out[2] = a->mtu;
    out[3] = a->roce;
    hki_put16(out + 4, a->lid);
    memcpy(out + 8, a->gid.raw, sizeof a->gid);
    hki_put64(out + 24, a->ring);
    hki_put32(out + 32, a->rkey);
    hki_put32(out + 36, a->qpn);
    hki_put32(out + 40, a->psn);
    hki_put32(out + 44, a->seed);
    hki_put64(out + 48, setup->received);
}

bool hki_ib_setup_parse(const uint8_t in[HKI_SETUP_BYTES], uint32_t channels, hki_ib_setup *setup)
{
    hki_ib_address *a = &setup->address;
    *setup = (hki_ib_setup){.flags = in[0], .channel = in[1], .received = hki_get64(in + 48)};
    *a = (hki_ib_address){.mtu = in[2],
                          .roce = in[3],
                          .lid = hki_get16(in + 4),
                          .ring = hki_get64(in + 24),
                          .rkey = hki_get32(in + 32),
                          .qpn = hki_get32(in + 36),
                          .psn = hki_get32(in + 40),
                          .seed = hki_get32(in + 44)};
    memcpy(a->gid.raw, in + 8, sizeof a->gid);
    if (!setup->flags || setup->flags >= 2 * HKI_IB_FINAL || setup->channel >= channels)
        return false;
    return !(setup->flags & HKI_IB_ADDRESS) ||
           (a->mtu >= HKI_IBV_MTU_256 && a->mtu <= HKI_IBV_MTU_4096 && !((a->qpn | a->psn) >> 24));
}

uint32_t hki_ib_immediate_pack(hki_ib_immediate m)
{
    HKI_DEBUG_ASSERT(m.credits < 128 && m.value <= HKI_IB_MAX_VALUE);
    return htobe32((uint32_t)m.kind << 30 | m.credits << 23 | m.value);
}

hki_ib_immediate hki_ib_immediate_parse(uint32_t big_endian)
{
    const uint32_t bits = be32toh(big_endian);
    return (hki_ib_immediate){(hki_ib_kind)(bits >> 30), bits >> 23 & 127, bits & HKI_IB_MAX_VALUE};
}

static uint64_t header_checksum(uint32_t seed, uint64_t number, uint32_t bytes,
                                uint64_t fingerprint)
{
    return hki_mix(hki_mix((uint64_t)seed << 32 | bytes, number), fingerprint);
}

void hki_ib_header_pack(uint32_t seed, uint64_t number, uint32_t bytes, uint64_t fingerprint,
                        uint8_t out[HKI_IB_HEADER_BYTES])
{
    const uint64_t words[] = {htole64(fingerprint),
                              htole64(header_checksum(seed, number, bytes, fingerprint))};
    memcpy(out, words, sizeof words);
}

bool hki_ib_header_parse(uint32_t seed, uint64_t number, uint32_t bytes,
                         const uint8_t in[HKI_IB_HEADER_BYTES], uint64_t *fingerprint)
{
    uint64_t words[2];
    memcpy(words, in, sizeof words);
    *fingerprint = le64toh(words[0]);
    return le64toh(words[1]) == header_checksum(seed, number, bytes, *fingerprint);
}

static uint32_t grant_checksum(uint32_t seed, const hki_ib_window *w)
{
    const uint64_t hash = hki_mix(hki_mix((uint64_t)seed << 32 | w->rkey, w->first), w->address);
    return (uint32_t)hki_mix(hki_mix(hash, w->bytes), w->fingerprint);
}

void hki_ib_grant_pack(uint32_t seed, const hki_ib_window *w, uint8_t out[HKI_IB_GRANT_BYTES])
{
    hki_put64(out, w->first);
    hki_put64(out + 8, w->fingerprint);
    hki_put64(out + 16, w->address);
    hki_put64(out + 24, w->bytes);
    hki_put32(out + 32, w->rkey);
    hki_put32(out + 36, grant_checksum(seed, w));
}

bool hki_ib_grant_parse(uint32_t seed, const uint8_t in[HKI_IB_GRANT_BYTES], hki_ib_window *w)
{
    *w = (hki_ib_window){hki_get64(in), hki_get64(in + 8), hki_get64(in + 16), hki_get64(in + 24),
                         hki_get32(in + 32)};
    return hki_get32(in + 36) == grant_checksum(seed, w);
}
