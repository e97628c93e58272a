/* SPDX-License-Identifier: Apache-2.0
 * Groups: operations that stand behind one request. */
#include "comm/comm.h"

static hki_group *new_group(hk_comm *comm)
{
    hki_group *g = comm->spare_group ? comm->spare_group : hki_alloc(sizeof *g);
    comm->spare_group = NULL;
    if (g) *g = (hki_group){.owner = pthread_self()};
    return g;
}

hk_status hki_group_start(hk_comm *comm)
{
    hki_group **at = hki_group_at(comm);
    if (!*at) *at = new_group(comm);
    if (!*at) return hki_error(comm, HK_NO_MEMORY, "out of memory for a group");
    (*at)->depth++;
    return HK_OK;
}

static bool has_failed(const hki_tasks *tasks, const hki_group *g)
{
    for (const hk_request *t = g->first; t && hki_has_failed(tasks); t = t->queue)
        if (t->kind == HKI_TASK_COLLECTIVE) return true;
    return hki_is_broken(tasks);
}

/* All collected calls become members of one group task, and are submitted together. */
static hk_status launch(hk_comm *comm, hki_group *g, hk_request **request)
{
    const bool failed = has_failed(&comm->tasks, g);
    const bool able = !failed && (!request || hki_progress_start(comm->engine));
    hk_request *group = able ? hki_task_new(&comm->tasks, HKI_TASK_GROUP) : NULL;
    const uint64_t now = hki_now_us();
    uint32_t members = 0;
    bool callbacks = false;
    size_t bytes = 0;
    for (const hk_request *t = g->first; t; t = t->queue) {
        callbacks |= t->done != NULL;
        bytes = hki_max(bytes, hki_max(t->in_bytes, t->out_bytes));
    }
    hki_progress_enter(comm->engine);
    if (request) hki_progress_request(comm->engine, bytes);
    for (hk_request *t = g->first, *next; t; t = next) {
        next = t->queue;
        t->queue = NULL;
        t->group = group;
        hki_task_begin_time(t, now);
        if (group) {
            members++;
            hki_task_submit(&comm->tasks, t);
        } else {
            hki_refuse(t, HK_OK);
        }
    }
    if (!group)
        return failed ? hki_comm_status(comm)
                      : hki_error(comm, HK_NO_MEMORY, "out of memory or threads for a group");
    group->held = true;
    group->timeout_us = comm->settings.timeout_us;
    group->pending = members;
    hki_task_submit(&comm->tasks, group);
    if (!members) hki_task_finish(group, HK_OK);
    hki_comm_pump(comm);
    if (request) {
        (callbacks ? hki_progress_need_now : hki_progress_need)(comm->engine);
        *request = group;
        return HK_OK;
    }
    return hki_request_wait(&group, UINT64_MAX);
}

hk_status hki_group_end(hk_comm *comm, hk_request **request)
{
    hki_group **at = hki_group_at(comm), *g = *at;
    if (!g)
        return hki_error(comm, HK_INVALID, "hk_group_end without hk_group_start in this thread");
    if (--g->depth) return HK_OK;
    *at = g->next;
    const hk_status status = launch(comm, g, request);
    hki_free(comm->spare_group);
    comm->spare_group = g;
    return status;
}
