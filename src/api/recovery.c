/* SPDX-License-Identifier: Apache-2.0
 * Checks the arguments of hk_comm_shrink, hk_comm_grow and hk_comm_admit. Like other constructors,
 * they report through hk_last_error(NULL). */
#include "api/check.h"

#include "comm/recovery/join.h"
#include "comm/lifecycle.h"
#include "comm/recovery/membership.h"

static hk_status refuse(const hk_comm *comm, const char *call, const char *why)
{
    return hki_error(NULL, HK_INVALID, "rank %u: %s: %s", comm->routes.shape.rank, call, why);
}

/* `claim` marks the communicator as replaced, so that only one thread shrinks it. */
static hk_status check_replaceable(hk_comm *comm, const char *call, bool claim)
{
    if (hki_in_callback()) return refuse(comm, call, "it cannot run in a callback: call it later");
    hki_lock_take(&comm->engine->lock);
    const bool in_group = *hki_group_at(comm) != NULL, replaced = comm->replaced;
    comm->replaced |= claim && !in_group;
    hki_lock_give(&comm->engine->lock);
    if (in_group) return refuse(comm, call, "a group is open: call hk_group_end first");
    if (!replaced) return HK_OK;
    return refuse(comm, call,
                  "comm was already shrunk or grown: use the communicator that this returned");
}

HK_API hk_status hk_comm_shrink(hk_comm *comm, uint64_t step, hk_comm **newcomm,
                                hk_agreement *agreement)
{
    if (newcomm) *newcomm = NULL;
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!newcomm) return refuse(comm, __func__, "newcomm is NULL");
    if (agreement && (agreement->size < sizeof *agreement || agreement->size > 4096))
        return refuse(comm, __func__, "agreement.size is wrong: start from HK_AGREEMENT_INIT");
    if (comm->routes.shape.ranks > HKI_MAX_MEMBERS)
        return hki_error(NULL, HK_UNSUPPORTED,
                         "rank %u: hk_comm_shrink supports up to %d ranks: restart from a "
                         "checkpoint",
                         comm->routes.shape.rank, HKI_MAX_MEMBERS);
    if ((status = check_replaceable(comm, __func__, true))) return status;
    hk_agreement ignored = HK_AGREEMENT_INIT;
    return hki_comm_shrink(comm, step, newcomm, agreement ? agreement : &ignored);
}

static hk_status check_member(hk_comm *comm, int ranks, int rank)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (rank != -1) return refuse(comm, "hk_comm_grow", "a member keeps its rank: pass rank -1");
    if (ranks <= hk_comm_ranks(comm))
        return hki_error(NULL, HK_INVALID,
                         "rank %d: hk_comm_grow: ranks is %d: pass the new size, more than %d",
                         hk_comm_rank(comm), ranks, hk_comm_ranks(comm));
    return check_replaceable(comm, "hk_comm_grow", false);
}

HK_API hk_status hk_comm_grow(hk_comm *comm, int ranks, const hk_id *id, int rank,
                              hk_comm **newcomm, const hk_config *config)
{
    if (newcomm) *newcomm = NULL;
    const hk_status status = comm ? check_member(comm, ranks, rank) : HK_OK;
    if (status) return status;
    if (comm) rank = hk_comm_rank(comm);
    if (!newcomm || (!comm && !id))
        return hki_error(NULL, HK_INVALID, "rank %d: hk_comm_grow: %s", rank,
                         newcomm ? "id is NULL: a new rank needs the members' id"
                                 : "newcomm is NULL");
    if (!comm && (rank < 1 || rank >= ranks))
        return hki_error(NULL, HK_INVALID,
                         "hk_comm_grow: rank %d of %d: a new rank comes after the members and "
                         "below `ranks`",
                         rank, ranks);
    if (ranks > HKI_MAX_MEMBERS)
        return hki_error(NULL, HK_UNSUPPORTED, "rank %d: hk_comm_grow: ranks is %d: use at most %d",
                         rank, ranks, HKI_MAX_MEMBERS);
    return hki_comm_grow(comm, (uint32_t)ranks, id, (uint32_t)rank, newcomm, config);
}

HK_API hk_status hk_comm_admit(hk_comm *comm, int max_ranks, hk_comm **newcomm)
{
    if (newcomm) *newcomm = NULL;
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!newcomm) return refuse(comm, __func__, "newcomm is NULL");
    if (max_ranks < 1)
        return refuse(comm, __func__,
                      "max_ranks is less than 1: pass the size up to which comm may grow");
    if ((status = check_replaceable(comm, __func__, false))) return status;
    return hki_comm_admit(comm, (uint32_t)hki_min((uint64_t)max_ranks, HKI_MAX_MEMBERS), newcomm);
}
