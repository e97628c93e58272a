/* SPDX-License-Identifier: Apache-2.0
 * The public functions of a communicator's life: creation, rank, size, errors, abort, destroy. */
#include "api/check.h"

#include "comm/recovery/join.h"
#include "comm/lifecycle.h"

#include <errno.h>
#include <string.h>

HK_API hk_status hk_id_create(hk_id *id)
{
    if (!id) return hki_error(NULL, HK_INVALID, "hk_id_create: id is NULL");
    const int r = hki_id_create(id);
    if (r == -ENOMEM) return hki_error(NULL, HK_NO_MEMORY, "out of memory");
    if (r < 0)
        return hki_error(NULL, HK_SYSTEM, "hk_id_create: cannot listen on a port: %s",
                         strerror(-r));
    return HK_OK;
}

HK_API hk_status hk_comm_create(hk_comm **comm, int ranks, int rank, const hk_id *id,
                                const hk_config *config)
{
    hki_rendezvous_address address;
    if (!comm || !id)
        return hki_error(NULL, HK_INVALID, "hk_comm_create: %s is NULL", comm ? "id" : "comm");
    *comm = NULL;
    if (ranks < 1 || ranks > HKI_MAX_RANKS || rank < 0 || rank >= ranks)
        return hki_error(NULL, HK_INVALID,
                         "hk_comm_create: rank %d of %d ranks: ranks count from 0 to ranks - 1",
                         rank, ranks);
    if (!hki_id_read(id, &address))
        return hki_error(NULL, HK_INVALID, "hk_comm_create: id does not come from hk_id_create");
    return hki_comm_create_id(comm, &address, (uint32_t)ranks, (uint32_t)rank, config);
}

HK_API hk_status hk_comm_create_env(hk_comm **comm, const hk_config *config)
{
    if (!comm) return hki_error(NULL, HK_INVALID, "hk_comm_create_env: comm is NULL");
    *comm = NULL;
    bool joins = false;
    const hk_status status = hki_join_settings(&joins);
    if (status) return status;
    return joins ? hki_comm_join(comm, config) : hki_comm_create_env(comm, config);
}

HK_API hk_status hk_comm_create_local_config(hk_comm **comms, int n, const hk_config *config)
{
    if (!comms || n < 1 || n > 4096)
        return hki_error(NULL, HK_INVALID, "hk_comm_create_local: %s",
                         comms ? "n must be from 1 to 4096" : "comms is NULL");
    memset(comms, 0, (size_t)n * sizeof *comms);
    return hki_comm_create_local(comms, (uint32_t)n, config);
}

HK_API hk_status hk_comm_create_local(hk_comm **comms, int n)
{
    return hk_comm_create_local_config(comms, n, NULL);
}

HK_API hk_status hk_comm_split(hk_comm *parent, int color, int key, hk_comm **comm)
{
    hk_status status = hki_comm_usable(parent);
    if (status) return status;
    if (!comm) return hki_error(parent, HK_INVALID, "hk_comm_split: comm is NULL");
    *comm = NULL;
    if ((status = hki_outside_group(parent, "hk_comm_split"))) return status;
    if (color < -1)
        return hki_error(parent, HK_INVALID,
                         "hk_comm_split: color %d: use a number >= 0, or -1 to take no part",
                         color);
    return hki_comm_split(parent, color, key, comm);
}

HK_API hk_status hk_comm_dup(hk_comm *parent, hk_comm **comm)
{
    return hk_comm_split(parent, 0, parent ? hk_comm_rank(parent) : 0, comm);
}

HK_API hk_status hk_comm_create_group(hk_comm *parent, const int *ranks, int n, int tag,
                                      hk_comm **comm)
{
    hk_status status = hki_comm_usable(parent);
    if (status) return status;
    if (!comm || !ranks)
        return hki_error(parent, HK_INVALID, "hk_comm_create_group: %s is NULL",
                         comm ? "ranks" : "comm");
    *comm = NULL;
    const int P = (int)parent->routes.shape.ranks, me = (int)parent->routes.shape.rank;
    if (n < 1 || n > P)
        return hki_error(parent, HK_INVALID,
                         "hk_comm_create_group: n is %d, the parent has %d ranks", n, P);
    bool member = false;
    for (int i = 0; i < n; i++) {
        if (ranks[i] < 0 || ranks[i] >= P)
            return hki_error(parent, HK_INVALID,
                             "hk_comm_create_group: rank %d does not exist in the parent",
                             ranks[i]);
        for (int j = 0; j < i; j++)
            if (ranks[j] == ranks[i])
                return hki_error(parent, HK_INVALID, "hk_comm_create_group: rank %d appears twice",
                                 ranks[i]);
        member |= ranks[i] == me;
    }
    if (member) return hki_comm_create_group(parent, ranks, (uint32_t)n, tag, comm);
    return hki_error(
        parent, HK_INVALID,
        "hk_comm_create_group: this rank (%d) is not in the list: only members may call it", me);
}

HK_API int hk_comm_rank(const hk_comm *comm) { return comm ? (int)comm->routes.shape.rank : -1; }
HK_API int hk_comm_ranks(const hk_comm *comm) { return comm ? (int)comm->routes.shape.ranks : -1; }

HK_API const char *hk_last_error(const hk_comm *comm) { return hki_last_error(comm); }

HK_API int hk_comm_in_flight(hk_comm *comm)
{
    if (hki_comm_usable(comm)) return 0;
    hki_lock_take(&comm->engine->lock);
    const bool in_flight = hki_comm_in_flight(comm);
    hki_lock_give(&comm->engine->lock);
    return in_flight;
}

HK_API hk_status hk_comm_set_timeout(hk_comm *comm, uint64_t timeout_us, hk_timeout_from from)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!timeout_us)
        return hki_error(comm, HK_INVALID,
                         "hk_comm_set_timeout: timeout_us is 0: use UINT64_MAX for no timeout");
    if (from != HK_FROM_CALL && from != HK_FROM_START)
        return hki_error(comm, HK_INVALID,
                         "hk_comm_set_timeout: from is %d: use HK_FROM_CALL or HK_FROM_START",
                         (int)from);
    hki_lock_take(&comm->engine->lock);
    comm->settings.timeout_us = comm->tasks.timeout_us = hki_min(timeout_us, HKI_NO_LIMIT_US);
    comm->settings.timeout_from = comm->tasks.timeout_from = from;
    hki_lock_give(&comm->engine->lock);
    return HK_OK;
}

HK_API hk_status hk_comm_set_failure_scope(hk_comm *comm, hk_failure_scope scope)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (scope != HK_SCOPE_COMM && scope != HK_SCOPE_PEER)
        return hki_error(
            comm, HK_INVALID,
            "hk_comm_set_failure_scope: scope is %d: use HK_SCOPE_COMM or HK_SCOPE_PEER",
            (int)scope);
    hki_lock_take(&comm->engine->lock);
    comm->settings.failure_scope = scope;
    hki_failure_set_scope(&comm->tasks, scope);
    if (scope == HK_SCOPE_COMM && comm->tasks.health == HKI_COLLECTIVES_FAILED)
        hki_comm_break(comm);
    hki_lock_give(&comm->engine->lock);
    return HK_OK;
}

HK_API hk_status hk_comm_set_flags(hk_comm *comm, unsigned flags)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (flags & ~(HK_SYNC_ROOTED | HK_NO_SELF_SENDS | HK_TOOL_FLAGS))
        return hki_error(comm, HK_INVALID,
                         "hk_comm_set_flags: flags is %#x: combine HK_SYNC_ROOTED and "
                         "HK_NO_SELF_SENDS, or pass 0",
                         flags);
    hki_lock_take(&comm->engine->lock);
    comm->settings.flags = comm->tasks.flags = flags;
    memset(comm->memo, 0, sizeof comm->memo);
    hki_lock_give(&comm->engine->lock);
    return HK_OK;
}

HK_API int hk_comm_closing(hk_comm *comm)
{
    if (hki_comm_usable(comm)) return 0;
    hki_lock_take(&comm->engine->lock);
    const bool waits = hki_comm_closing(comm);
    hki_lock_give(&comm->engine->lock);
    return waits;
}

HK_API hk_status hk_comm_leave(hk_comm *comm)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (hki_in_callback())
        return hki_error(comm, HK_INVALID,
                         "hk_comm_leave cannot be called in a callback: use hk_comm_abort");
    hki_comm_leave(comm);
    return HK_OK;
}

HK_API hk_status hk_comm_destroy(hk_comm *comm)
{
    if (!comm) return HK_OK;
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if ((status = hki_outside_group(comm, "hk_comm_destroy"))) return status;
    if (hki_in_callback())
        return hki_error(
            comm, HK_INVALID,
            "hk_comm_destroy cannot be called in a callback: destroy the communicator later");
    return hki_comm_destroy(comm);
}

HK_API hk_status hk_comm_abort(hk_comm *comm)
{
    const hk_status status = hki_comm_usable(comm); /* a forked child must not end its parent's */
    if (!status) hki_comm_abort(comm);
    return status;
}

HK_API void hk_announce_exit(void) { hki_engine_announce_exit(); }

HK_API hk_status hk_fail(const char *reason)
{
    if (!reason) return hki_error(NULL, HK_INVALID, "hk_fail: reason is NULL");
    hki_fail(reason);
    return HK_OK;
}
