/* SPDX-License-Identifier: Apache-2.0 */
#include "control/control.h"

static bool join(hki_board *b, const hki_transport *t, const hki_joining *with)
{
    HKI_ASSERT(t->join || t == b->transport);
    void *context = t->join ? t->join(with) : b->context;
    if (!context) return false;
    b->transport = t;
    b->context = context;
    return true;
}

bool hki_routes_open(hki_routes *r, hki_joining with, hki_end *control, uint32_t wanted)
{
    HKI_ASSERT(r->shape.channels <= HKI_PORTS && r->shape.rank < r->shape.ranks);
    HKI_ASSERT(!r->local && !r->remote && !control == !hki_routes_leave_host(r));
    with.shape = &r->shape;
    with.peers = r->peers;
    r->local = hki_control_join_local(&with);
    if (!r->local || !join(r->local, hki_transport_of(HKI_WITHIN_HOST, wanted), &with))
        return false;
    r->bulletin = r->local->bulletin;
    if (control) {
        with.control = r->remote = hki_control_join_remote(&with, control, r->bulletin);
        if (!r->remote || !join(r->remote, hki_transport_of(HKI_BETWEEN_HOSTS, wanted), &with))
            return false;
    }
    for (uint32_t c = 0; c < r->shape.channels; c++)
        if (!hki_routes_open_channel(r, c)) return false;
    return true;
}
