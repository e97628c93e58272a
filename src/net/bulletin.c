/* SPDX-License-Identifier: Apache-2.0 */
#include "net/bulletin.h"

void hki_bulletin_open(hki_bulletin *b, uint64_t uid)
{
    HKI_DEBUG_ASSERT(!atomic_load(&b->state) && !atomic_load(&b->entered));
    atomic_store(&b->activity.waiting_for, UINT32_MAX);
    atomic_store(&b->state, (uint32_t)HKI_RANK_LIVE);
    atomic_store(&b->uid, uid);
}

bool hki_bulletin_entered(hki_bulletin *b, uint64_t uid, uint64_t seq, hki_call_record *out)
{
    if (atomic_load(&b->uid) != uid ||
        atomic_load_explicit(&b->entered, memory_order_acquire) < seq)
        return false;
    _Atomic uint64_t *from = (_Atomic uint64_t *)&b->records[seq % HKI_RECORDS];
    uint64_t *to = (uint64_t *)out;
    for (size_t i = 0; i < sizeof *out / 8; i++)
        to[i] = atomic_load_explicit(&from[i], memory_order_acquire);
    /* The writer fills the entry of `entered + 1` at any time: one that close to being overwritten
     * is not trusted. */
    return atomic_load_explicit(&b->entered, memory_order_acquire) + 2 < seq + HKI_RECORDS &&
           out->seq == seq &&
           atomic_load(&b->uid) ==
               uid; /* else the owner has left and another communicator lives there */
}

void hki_bulletin_set_unreachable(hki_bulletin *b, const hki_rank_set *set)
{
    uint64_t words[HKI_COUNT(b->unreachable)] = {0};
    if (set) hki_rank_set_pack(set, (uint8_t *)words, sizeof words);
    for (size_t i = 0; i < HKI_COUNT(words); i++) /* peers poll this cache line */
        if (atomic_load(&b->unreachable[i]) != words[i]) atomic_store(&b->unreachable[i], words[i]);
}

bool hki_bulletin_cannot_reach(const hki_bulletin *b, uint32_t rank)
{
    uint64_t words[HKI_COUNT(b->unreachable)];
    hki_rank_set set;
    for (size_t i = 0; i < HKI_COUNT(words); i++)
        words[i] = atomic_load(&b->unreachable[i]);
    hki_rank_set_unpack((uint8_t *)words, sizeof words, &set);
    return hki_rank_set_has(&set, rank);
}
