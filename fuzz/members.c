/* SPDX-License-Identifier: Apache-2.0
 *
 * Recovery reports from ranks that may send anything. The proposal has only ranks that reported and
 * trust each other, and each of them accepts it.
 *
 * A rank takes 8 bytes: flags, step, attempt, epoch, its three sets, and a byte that fills their
 * other words. */
#include "comm/recovery/members.h"
#include "target.h"

enum { RANKS = 8, BYTES = 8 };

static hki_id_set set_of(uint8_t low, uint8_t fill)
{
    hki_id_set set;
    memset(&set, fill, sizeof set);
    set.bits[0] = low;
    return set;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static hki_member_report reports[RANKS];
    hki_candidate ranks[RANKS];
    const uint32_t n = (uint32_t)hki_min(size / BYTES, RANKS);
    if (!n) return 0;
    for (uint32_t r = 0; r < n; r++, data += BYTES) {
        reports[r] = (hki_member_report){.step = data[1],
                                         .attempt = data[2],
                                         .epoch = data[3],
                                         .committed = set_of(data[4], data[7]),
                                         .joining = set_of(data[5], data[7]),
                                         .trusted = set_of(data[6] | (uint8_t)(1 << r), data[7])};
        ranks[r] = (hki_candidate){.id = r,
                                   .ended = data[0] & 1,
                                   .report = r && data[0] & 2 ? NULL : &reports[r],
                                   .accuses = data[0] & 4};
    }
    hki_proposal proposal;
    hki_members_propose(ranks, n, &proposal);
    if (!hki_id_set_count(&proposal.members)) abort();
    (void)hki_members_must_resign(ranks, n, 0, &proposal);
    for (uint32_t r = 0; r < n; r++)
        if (hki_id_set_has(&proposal.members, r) &&
            (!ranks[r].report || !hki_proposal_valid(&proposal, &reports[r])))
            abort();
    return 0;
}
