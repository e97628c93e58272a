/* SPDX-License-Identifier: Apache-2.0
 * Keeps a flight record's job, rank and size current across shrinks and grows. */
#include "comm/join.h"

void hki_comm_record_successor(hk_comm *old)
{
    hki_engine *e = old->engine;
    hki_lock_take(&e->lock);
    const hk_flight_header *h = &e->recorder.record->header;
    const bool was_job = h->job == old->routes.shape.uid;
    for (hki_poller *p = e->pollers; p; p = p->next) {
        const hk_comm *comm = hki_comm_of(p);
        if (comm->membership && !comm->replaced && (was_job || comm == old))
            hki_recorder_replace_job(&e->recorder, comm->tasks.record.entry);
    }
    hki_lock_give(&e->lock);
}
