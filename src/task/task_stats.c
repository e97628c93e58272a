/* SPDX-License-Identifier: Apache-2.0
 * Reports the times of operations to the statistics and the trace. */
#include "task/task_stats.h"

#include <stdio.h>
#include <string.h>

/* The word in the body of a call record that says when the call was entered. */
#define ENTRY 4

void hki_task_stats_enter(const hk_request *t)
{
    uint64_t body[ENTRY + 1];
    _Static_assert(sizeof *t->signature == 8 * ENTRY, "the entry follows the description");
    memcpy(body, t->signature, sizeof *t->signature);
    body[ENTRY] = t->record.begin_ns;
    hki_bulletin_enter(t->tasks->routes->bulletin, t->seq, t->fingerprint, body, HKI_COUNT(body));
}

/* Finds when the last rank entered the operation. This is known only if all ranks share memory, all
 * record times, and none is far ahead. */
static bool last_entry(const hk_request *t, uint64_t *last)
{
    const hki_routes *routes = t->tasks->routes;
    hki_board *local = routes->local;
    *last = t->record.begin_ns;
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

void hki_task_stats_finished(hki_tasks *tasks, const hki_op_record *op, size_t bytes,
                             hk_status status, uint64_t now_ns)
{
    uint64_t last = 0;
    hk_tool_event e = {.kind = HK_EVENT_OPERATION,
                       .thread = op->thread,
                       .begin_ns = op->begin_ns,
                       .end_ns = now_ns,
                       .seq = op->seq,
                       .started_ns = op->started_ns,
                       .bytes = bytes,
                       .op = op->op,
                       .dtype = op->dtype,
                       .root = op->root,
                       .status = status};
    bool timed = false;
    const hk_request *t = (const void *)((const uint8_t *)op - offsetof(hk_request, record));
    if (hki_op_is_collective(op->op) && !tasks->watch) {
        const hki_codec *codec = t->entry->plan.call.codec;
        timed = !status && last_entry(t, &last);
        snprintf(e.name, sizeof e.name, "%s%s%s", t->entry->plan.algorithm, codec ? " as " : "",
                 codec ? codec->name : "");
    }
    hki_stats_operation(tasks->stats, &e, timed, last);
}
