/* SPDX-License-Identifier: Apache-2.0
 * Reports the times of operations to the statistics and the trace. */
#include "task/task_stats.h"

#include "os/os.h"

#include <stdio.h>
#include <string.h>

/* The word in the body of a call record that says when the call was entered. */
#define ENTRY 4

void hki_task_stats_issued(hk_request *t)
{
    t->issued_ns = hki_now_ns();
    t->started_ns = 0;
    t->thread = hki_thread_id();
}

void hki_task_stats_enter(const hk_request *t)
{
    uint64_t body[ENTRY + 1];
    _Static_assert(sizeof *t->signature == 8 * ENTRY, "the entry follows the description");
    memcpy(body, t->signature, sizeof *t->signature);
    body[ENTRY] = t->issued_ns;
    hki_bulletin_enter(t->tasks->routes->bulletin, t->seq, t->fingerprint, body, HKI_COUNT(body));
}

/* Finds when the last rank entered the operation. This is known only if all ranks share memory, all
 * record times, and none is far ahead. */
static bool last_entry(const hk_request *t, uint64_t *last)
{
    const hki_routes *routes = t->tasks->routes;
    hki_board *local = routes->local;
    *last = t->issued_ns;
    for (uint32_t r = 0; r < routes->shape.ranks; r++) {
        hki_call_record theirs;
        uint64_t entry;
        if (r == routes->shape.rank) continue;
        if (!hki_routes_local(routes, r) || !local->ops->entered(local, r, t->seq, &theirs))
            return false;
        memcpy(&entry, theirs.body + 8 * ENTRY, sizeof entry);
        if (!entry) return false;
        *last = entry > *last ? entry : *last;
    }
    return true;
}

void hki_task_stats_finished(const hk_request *t, hk_status status)
{
    if (!t->signature || !t->issued_ns) return; /* a group: its members speak for themselves */
    uint64_t last = 0;
    hk_tool_event e = {.kind = HK_EVENT_OPERATION,
                       .thread = t->thread,
                       .begin_ns = t->issued_ns,
                       .end_ns = hki_now_ns(),
                       .seq = t->seq,
                       .started_ns = t->started_ns ? t->started_ns : t->issued_ns,
                       .bytes = hki_max(t->in_bytes, t->out_bytes),
                       .op = t->signature->op,
                       .dtype = t->signature->dtype,
                       .root = t->signature->root,
                       .status = status};
    const bool timed = !status && t->kind == HKI_TASK_COLLECTIVE && last_entry(t, &last);
    const hki_codec *codec = t->entry ? t->entry->plan.call.codec : NULL;
    if (t->entry)
        snprintf(e.name, sizeof e.name, "%s%s%s", t->entry->plan.algorithm, codec ? " as " : "",
                 codec ? codec->name : "");
    hki_stats_operation(t->tasks->stats, &e, timed, last);
}
