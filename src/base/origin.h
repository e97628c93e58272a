/* SPDX-License-Identifier: Apache-2.0
 * The origin of a collective (HK_TOOL_ORIGINS). A rank adds a multiple of it to the fingerprints of
 * its messages. Transports treat a message of another origin as one of another call: they deliver
 * it, but not in place. The executor then decides whether it is acceptable. */
#ifndef HKI_ORIGIN_H
#define HKI_ORIGIN_H

#include "base/base.h"

#include <hocket/unstable/flags.h>

enum { HKI_ORIGINS = 1 << 9 };

static inline uint64_t hki_origin_term(uint32_t origin) { return origin * 0x9e3779b97f4a7c15U; }

/* Returns the origin whose term is `difference` in the bits of `mask`, or HKI_ORIGINS. The mask has
 * at least the low 32 bits. */
static inline uint32_t hki_origin_of_term(uint64_t difference, uint64_t mask)
{
    const uint32_t origin = (uint32_t)difference * 0x9937733dU; /* the factor's inverse */
    return origin < HKI_ORIGINS && !((hki_origin_term(origin) ^ difference) & mask) ? origin
                                                                                    : HKI_ORIGINS;
}

static inline bool hki_origins_race(uint32_t a, uint32_t b)
{
    return a >> 1 != b >> 1 && ((a & 1 && b >> 1) || (b & 1 && a >> 1));
}

#endif
