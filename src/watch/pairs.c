/* SPDX-License-Identifier: Apache-2.0
 * Compares the sizes that only two ranks must agree on. */
#include "watch/watch.h"

bool hki_watch_are_pair(const hk_flight_signature *a, uint32_t a_rank, const hk_flight_signature *b,
                        uint32_t b_rank)
{
    const bool are_opposite = (a->op == HKI_SEND && b->op == HKI_RECV) ||
                              (a->op == HKI_RECV && b->op == HKI_SEND);
    return are_opposite && a->peer == (int32_t)b_rank && b->peer == (int32_t)a_rank &&
           a->tag == b->tag && HK_FLIGHT_ORDINAL(a) && HK_FLIGHT_ORDINAL(a) == HK_FLIGHT_ORDINAL(b);
}

bool hki_watch_sizes_conflict(const hk_flight_signature *a, const hk_flight_signature *b)
{
    if (a->op == HKI_RECV) return b->op == HKI_SEND && hki_watch_sizes_conflict(b, a);
    const uint64_t sent = a->count * hk_dtype_size((hk_dtype)a->dtype),
                   room = b->count * hk_dtype_size((hk_dtype)b->dtype);
    if (a->op != HKI_SEND) return a->op == HKI_ALL_TO_ALL && b->op == a->op && sent != room;
    /* Gloo and MPI accept a short message. */
    return a->codec & HK_FLIGHT_ON_GPU ? sent != room : sent > room;
}
