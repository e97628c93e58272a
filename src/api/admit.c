/* SPDX-License-Identifier: Apache-2.0
 * Checks the arguments of hk_comm_admit, which reports through hk_last_error(NULL). */
#include "api/check.h"

#include "comm/join.h"
#include "comm/membership.h"

static const char *objection(hk_comm *comm, int max_ranks, hk_comm **newcomm)
{
    if (!newcomm) return "newcomm is NULL";
    if (max_ranks < 1) return "max_ranks is less than 1: pass the size up to which comm may grow";
    if (hki_in_callback()) return "it cannot run in a callback: call it later";
    hki_lock_take(&comm->engine->lock);
    const bool in_group = *hki_group_at(comm) != NULL, replaced = comm->replaced;
    hki_lock_give(&comm->engine->lock);
    if (in_group) return "a group is open: call hk_group_end first";
    return replaced ? "comm was already shrunk or grown: use its successor" : NULL;
}

HK_API hk_status hk_comm_admit(hk_comm *comm, int max_ranks, hk_comm **newcomm)
{
    if (newcomm) *newcomm = NULL;
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    const char *why = objection(comm, max_ranks, newcomm);
    if (why)
        return hki_error(NULL, HK_INVALID, "rank %d: hk_comm_admit: %s", hk_comm_rank(comm), why);
    const uint32_t most = (uint32_t)hki_min((uint64_t)max_ranks, HKI_MAX_MEMBERS);
    if (comm->routes.shape.ranks >= most) return HK_OK;
    const char *dir = hki_env_path("HOCKET_JOIN_DIR");
    return dir ? hki_comm_admit(comm, dir, most, newcomm) : HK_OK;
}
