/* SPDX-License-Identifier: Apache-2.0
 * The public functions of groups: operations that stand behind one request. */
#include "comm/comm.h"

HK_API hk_status hk_group_start(hk_comm *comm)
{
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_lock_take(&comm->engine->lock);
    status = hki_group_start(comm);
    hki_lock_give(&comm->engine->lock);
    return status;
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
    status = hki_group_end(comm, request);
    HKI_STATS_LEAVE(comm->tasks.stats, since, "group", comm->tasks.seq, !request);
    hki_lock_give(&comm->engine->lock);
    return status;
}
