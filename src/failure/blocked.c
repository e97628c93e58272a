/* SPDX-License-Identifier: Apache-2.0
 * Finds the calls that need a pair of ranks between which no connection opens. */
#include "failure/failure.h"

#include <stdio.h>

#define MAX_LEAD_US 2000000
#define WARN_US 5000000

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

/* Returns whether a task waits for the rank, which is then `*task`, or a message does. */
static bool is_needed(const hki_tasks *tasks, uint32_t rank, const hk_request **task)
{
    const hk_request *t = tasks->first;
    while (t && (t->kind == HKI_TASK_GROUP || hki_failure_waited_for(t) != rank))
        t = t->next;
    *task = t ? t : tasks->first;
    return t || has_queued_for(tasks->routes, rank);
}

/* Warns, and tells `hocket why`. An empty text says that the wait is over. */
static void record_wait(hki_failure *f, hki_tasks *tasks, const char *text)
{
    f->is_blocked = *text;
    hki_recorder_note_bootstrap(&tasks->engine->recorder, "", "", text);
    if (*text) hki_failure_warn(tasks->routes, "still trying: %s", text);
}

uint32_t hki_failure_blocked_peer(hki_failure *f, hki_tasks *tasks, uint64_t now_us,
                                  const hk_request **task)
{
    const hki_routes *routes = tasks->routes;
    bool is_waiting = false;
    for (uint32_t r = 0; routes->remote && !hki_has_failed(tasks) && r < routes->shape.ranks; r++) {
        char text[HKI_TEXT];
        const unsigned flags = hki_peer_status(routes, r, now_us);
        if (!(flags & HKI_IS_BLOCKED) || !is_needed(tasks, r, task)) continue;
        const hk_request *t = *task;
        if (flags & HKI_STAYS_BLOCKED || times_out_soon(t, now_us)) return r;
        is_waiting = true;
        if (!f->is_blocked && !f->isolated && t && t->issued_us &&
            now_us > t->issued_us + WARN_US && hki_dial_text(routes, r, text))
            record_wait(f, tasks, text);
    }
    if (f->is_blocked && !is_waiting) record_wait(f, tasks, "");
    return UINT32_MAX;
}
