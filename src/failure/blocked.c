/* SPDX-License-Identifier: Apache-2.0
 * Fails the calls that need a pair of ranks between which no connection opens. */
#include "failure/failure.h"

#define MAX_LEAD_US 2000000

static bool has_queued_for(const hki_routes *routes, uint32_t rank)
{
    for (uint32_t c = 0; c < routes->shape.channels; c++)
        if (routes->remote_port[c]->ops->unread(routes->remote_port[c], rank)) return true;
    return false;
}

/* Dropped packets may yet get through. But the cause must be reported before another rank, which
 * cannot know it, times out. */
static bool times_out_soon(const hk_request *t, uint64_t now_us)
{
    return t && t->issued_us && now_us > t->issued_us &&
           now_us - t->issued_us >= t->timeout_us - hki_min(t->timeout_us / 4, MAX_LEAD_US);
}

bool hki_failure_check_blocked(hki_failure *f, hki_tasks *tasks, uint64_t now_us)
{
    const hki_routes *routes = tasks->routes;
    for (uint32_t r = 0; routes->remote && !hki_has_failed(tasks) && r < routes->shape.ranks; r++) {
        bool is_final;
        if (!hki_peer_is_blocked(routes, r, now_us, &is_final)) continue;
        const hk_request *t = tasks->first;
        while (t && (t->kind == HKI_TASK_GROUP || hki_failure_waited_for(t) != r))
            t = t->next;
        if (!t && !has_queued_for(routes, r)) continue;
        if (!t) t = tasks->first;
        if (!is_final && !times_out_soon(t, now_us)) continue;
        hki_failure_break(f, tasks, HK_PEER_LOST, r, t, now_us);
        return true;
    }
    return false;
}
