/* SPDX-License-Identifier: Apache-2.0
 * The public functions of groups: operations that stand behind one request. */
#include "comm/comm.h"

#include "os/os.h"

static hki_group *new_group(hk_comm *comm)
{
    hki_group *g = comm->spare_group ? comm->spare_group : hki_alloc(sizeof *g);
    comm->spare_group = NULL;
    if (g) *g = (hki_group){.owner = pthread_self()};
    return g;
}

HK_API hk_status hk_group_start(hk_comm *comm)
{
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_lock_take(&comm->engine->lock);
    hki_group **at = hki_group_at(comm);
    if (!*at) *at = new_group(comm);
    if (*at)
        (*at)->depth++;
    else
        status = hki_error(comm, HK_NO_MEMORY, "out of memory for a group");
    hki_lock_give(&comm->engine->lock);
    return status;
}

/* All collected calls become members of one group task, and are submitted together. */
static hk_status launch(hk_comm *comm, hki_group *g, hk_request **request)
{
    const bool able = !comm->tasks.broken && (!request || hki_progress_start(comm->engine));
    hk_request *group = able ? hki_task_new(&comm->tasks, HKI_TASK_GROUP) : NULL;
    const uint64_t now = hki_now_us();
    uint32_t members = 0;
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
        return comm->tasks.broken
                   ? hki_comm_status(comm)
                   : hki_error(comm, HK_NO_MEMORY, "out of memory or threads for a group");
    group->held = true;
    group->timeout_us = comm->settings.timeout_us;
    group->pending = members;
    hki_task_submit(&comm->tasks, group);
    if (!members) hki_task_finish(group, HK_OK);
    hki_comm_pump(comm);
    if (request) {
        hki_progress_need(comm->engine);
        *request = group;
        return HK_OK;
    }
    return hki_request_wait(&group, UINT64_MAX);
}

HK_API hk_status hk_group_end(hk_comm *comm, hk_request **request)
{
    if (request) *request = NULL;
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!request && hki_in_callback())
        return hki_error(
            comm, HK_INVALID,
            "hk_group_end in a callback needs a request: without one it would block progress");
    const uint64_t since = HKI_STATS_ENTER(comm->tasks.stats);
    hki_lock_take(&comm->engine->lock);
    hki_group **at = hki_group_at(comm), *g = *at;
    if (!g) {
        status = hki_error(comm, HK_INVALID, "hk_group_end without hk_group_start in this thread");
    } else if (--g->depth == 0) {
        *at = g->next;
        status = launch(comm, g, request);
        hki_free(comm->spare_group);
        comm->spare_group = g;
    }
    HKI_STATS_LEAVE(comm->tasks.stats, since, "group", comm->tasks.seq, !request);
    hki_lock_give(&comm->engine->lock);
    return status;
}
