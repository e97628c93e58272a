/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/call_sites.h"

#include "plan/call.h"

const hk_flight_site *hki_site_of_number(const hk_flight_context *c, uint32_t comm, uint64_t number)
{
    const hk_flight_site *found = NULL; /* the site of an old call may have been added again */
    for (uint64_t age = 1; age <= hki_min(c->nsites, HK_FLIGHT_SITES); age++) {
        const hk_flight_site *site = &c->sites[(c->nsites - age) % HK_FLIGHT_SITES];
        if (site->comm == comm && site->first_call <= number &&
            (!found || site->first_call > found->first_call))
            found = site;
    }
    return found;
}

bool hki_is_call(const hk_flight_call *call, uint32_t comm, uint8_t op, uint64_t seq)
{
    const uint8_t its = call->signature.op;
    return call->comm == comm && call->seq == seq &&
           (its == op || (hki_op_is_collective(its) && hki_op_is_collective(op)));
}

const hk_flight_site *hki_site_of_own_call(const hki_recorder *r, uint64_t uid, uint8_t op,
                                           uint64_t seq)
{
    const uint64_t calls = r->record->header.now.calls;
    const uint32_t comm = (uint32_t)(uid >> 32);
    for (uint64_t age = 1; age <= hki_min(calls, HK_FLIGHT_CALLS); age++)
        if (hki_is_call(&r->record->ring[(calls - age) % HK_FLIGHT_RING], comm, op, seq))
            return hki_site_of_number(&r->record->context, comm, calls - age);
    return NULL;
}
