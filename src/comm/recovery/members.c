/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/recovery/members.h"

uint32_t hki_id_set_count(const hki_id_set *set)
{
    uint32_t count = 0;
    for (size_t i = 0; i < HKI_COUNT(set->bits); i++)
        count += (uint32_t)__builtin_popcountll(set->bits[i]);
    return count;
}

bool hki_members_quorum(const hki_id_set *members, const hki_id_set *base,
                        const hki_candidate *ranks, uint32_t n)
{
    uint32_t size = hki_id_set_count(base), seen = 0, present = 0;
    bool has_lowest = false;
    for (uint32_t r = 0; r < n; r++) {
        if (!hki_id_set_has(base, ranks[r].id)) continue;
        const bool member = hki_id_set_has(members, ranks[r].id);
        if (!member && ranks[r].ended) {
            size--;
            continue;
        }
        if (!seen++) has_lowest = member;
        present += member;
    }
    return 2 * present > size || (2 * present == size && has_lowest) || !size;
}

/* Removes the member that most members have excluded, of equals the highest. So a broken link costs
 * one rank and not two. Returns false if no member excludes another. */
static bool remove_most_excluded(const hki_candidate *ranks, uint32_t n, hki_id_set *members)
{
    uint32_t most = 1, worst = n;
    for (uint32_t r = 0; r < n; r++) {
        if (!hki_id_set_has(members, ranks[r].id)) continue;
        uint32_t count = 0;
        for (uint32_t q = 0; q < n; q++)
            count += q != r && ranks[q].report && hki_id_set_has(members, ranks[q].id) &&
                     !hki_id_set_has(&ranks[q].report->trusted, ranks[r].id);
        if (count < most) continue;
        most = count;
        worst = r;
    }
    if (worst < n) hki_id_set_remove(members, ranks[worst].id);
    return worst < n;
}

/* A grow commits only if all members have begun it. So one that has not proves that it failed. */
static bool knows_more(const hki_member_report *a, const hki_member_report *b)
{
    return a->epoch != b->epoch ? a->epoch > b->epoch : !hki_id_set_count(&a->joining);
}

/* Returns the report whose memberships decide on the quorum. */
static const hki_member_report *find_base(const hki_candidate *ranks, uint32_t n,
                                          const hki_id_set *members)
{
    const hki_member_report *base = NULL;
    for (uint32_t r = 0; r < n; r++)
        if (ranks[r].report && hki_id_set_has(members, ranks[r].id) &&
            (!base || knows_more(ranks[r].report, base)))
            base = ranks[r].report;
    HKI_ASSERT(base);
    return base;
}

void hki_members_propose(const hki_candidate *ranks, uint32_t n, hki_proposal *p)
{
    *p = (hki_proposal){.least = UINT64_MAX, .stateless = true};
    for (uint32_t r = 0; r < n; r++)
        if (ranks[r].report) hki_id_set_add(&p->members, ranks[r].id);
    while (remove_most_excluded(ranks, n, &p->members)) {
    }
    bool is_first = true;
    for (uint32_t r = 0; r < n; r++) {
        const hki_member_report *report = ranks[r].report;
        if (!report || !hki_id_set_has(&p->members, ranks[r].id)) continue;
        if (is_first || report->step > p->most) p->newest = ranks[r].id;
        is_first = false;
        p->stateless &= report->stateless != 0;
        p->least = hki_min(p->least, report->step);
        p->most = hki_max(p->most, report->step);
        p->attempt = hki_max(p->attempt, report->attempt + 1);
    }
    const hki_member_report *base = find_base(ranks, n, &p->members);
    p->bootstrap = base->bootstrap;
    /* During a grow, other ranks may follow either membership. As in Raft's joint consensus (Ongaro
     * and Ousterhout, USENIX ATC 2014), both need a quorum. */
    if (!hki_members_quorum(&p->members, &base->joining, ranks, n))
        p->lacks_quorum_of = hki_id_set_count(&base->joining);
    if (p->stateless || !hki_members_quorum(&p->members, &base->committed, ranks, n))
        p->lacks_quorum_of = hki_id_set_count(&base->committed);
}

/* Lower ranks do not count: every rank that has reported has excluded them. */
bool hki_members_must_resign(const hki_candidate *ranks, uint32_t n, uint32_t coordinator,
                             const hki_proposal *p)
{
    hki_id_set others = p->members;
    bool is_accused = false;
    hki_id_set_remove(&others, ranks[coordinator].id);
    for (uint32_t r = coordinator + 1; r < n; r++) {
        if (ranks[r].accuses) hki_id_set_add(&others, ranks[r].id);
        is_accused |= ranks[r].accuses;
    }
    const hki_member_report *base = find_base(ranks, n, &p->members);
    return is_accused && hki_members_quorum(&others, &base->joining, ranks, n) &&
           hki_members_quorum(&others, &base->committed, ranks, n);
}

bool hki_proposal_valid(const hki_proposal *p, const hki_member_report *own)
{
    for (size_t i = 0; i < HKI_COUNT(p->members.bits); i++)
        if (p->members.bits[i] & ~own->trusted.bits[i]) return false;
    return p->attempt > own->attempt && p->least <= own->step && own->step <= p->most &&
           hki_id_set_has(&p->members, p->newest);
}
