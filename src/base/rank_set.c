/* SPDX-License-Identifier: Apache-2.0 */
#include "base/rank_set.h"

#include <string.h>

bool hki_rank_set_has(const hki_rank_set *set, uint32_t rank)
{
    return rank < HKI_MAX_RANKS && set->bits[rank / 64] >> rank % 64 & 1;
}

void hki_rank_set_add(hki_rank_set *set, uint32_t rank)
{
    HKI_ASSERT(rank < HKI_MAX_RANKS);
    set->count += !hki_rank_set_has(set, rank);
    set->bits[rank / 64] |= UINT64_C(1) << rank % 64;
}

uint32_t hki_rank_set_next(const hki_rank_set *set, uint32_t from)
{
    while (from < HKI_MAX_RANKS && !hki_rank_set_has(set, from))
        from = set->bits[from / 64] ? from + 1 : (from | 63) + 1;
    return from;
}

/* Finds the next range [*first, *end) at or above *end. */
static bool next_range(const hki_rank_set *set, uint32_t *first, uint32_t *end)
{
    *first = *end = hki_rank_set_next(set, *end);
    while (hki_rank_set_has(set, *end))
        ++*end;
    return *end > *first;
}

void hki_rank_set_text(const hki_rank_set *set, hki_writer *out)
{
    uint32_t listed = 0, first, end = 0;
    for (; out->len + 32 < out->cap && next_range(set, &first, &end); listed += end - first) {
        hki_append(out, "%s%u", listed ? ", " : "", first);
        if (end - first > 1) hki_append(out, "%s%u", end - first > 2 ? "-" : ", ", end - 1);
    }
    if (set->count > listed) hki_append(out, " and %u more", set->count - listed);
}

/* Appends a positive value at bit *at, as log2(value) zeros and its binary digits, if it fits. */
static bool put_gamma(uint8_t *out, size_t bytes, size_t *at, uint32_t value)
{
    const size_t zeros = 31 - (size_t)__builtin_clz(value);
    if (*at + 2 * zeros >= 8 * bytes) return false;
    *at += zeros;
    for (size_t digit = zeros + 1; digit--; ++*at)
        out[*at / 8] |= (value >> digit & 1) << *at % 8;
    return true;
}

/* Returns 0 at the end of the input, or for a code too long to be a rank count. */
static uint32_t get_gamma(const uint8_t *in, size_t bytes, size_t *at)
{
    for (uint32_t value = 0, zeros = 0; *at < 8 * bytes && 1u << zeros <= HKI_MAX_RANKS;) {
        value = value << 1 | (in[*at / 8] >> *at % 8 & 1);
        ++*at;
        if (value >> zeros) return value;
        zeros += !value;
    }
    return 0;
}

/* Only the first gap can be 0, so it is stored plus 1. */
void hki_rank_set_pack(const hki_rank_set *set, uint8_t *out, size_t bytes)
{
    size_t at = 0;
    memset(out, 0, bytes);
    bool fits = set->count && put_gamma(out, bytes, &at, set->count);
    for (uint32_t first, end = 0, before = 0; fits && next_range(set, &first, &end); before = end)
        fits = put_gamma(out, bytes, &at, first - before + !before) &&
               put_gamma(out, bytes, &at, end - first);
}

void hki_rank_set_unpack(const uint8_t *in, size_t bytes, hki_rank_set *set)
{
    size_t at = 0;
    const uint32_t count = get_gamma(in, bytes, &at);
    memset(set, 0, sizeof *set);
    for (uint32_t rank = 0; rank < HKI_MAX_RANKS && set->count < count;) {
        const uint32_t gap = get_gamma(in, bytes, &at);
        uint32_t length = get_gamma(in, bytes, &at);
        if (!gap || !length) break;
        for (rank += gap - !rank; length-- && rank < HKI_MAX_RANKS; rank++)
            hki_rank_set_add(set, rank);
    }
    set->count = hki_max(set->count, count);
}
