/* SPDX-License-Identifier: Apache-2.0
 * The public functions for memory that ranks share: allocated by hocket, or registered. */
#include "api/check.h"

HK_API hk_status hk_mem_alloc(hk_comm *comm, size_t bytes, void **ptr)
{
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!ptr) return hki_error(comm, HK_INVALID, "hk_mem_alloc: ptr is NULL");
    hki_lock_take(&comm->engine->lock);
    *ptr = hki_segment_alloc_user(comm->engine->segment, bytes);
    comm->engine->shares_memory |= *ptr != NULL;
    hki_lock_give(&comm->engine->lock);
    if (*ptr) return HK_OK;
    char error[160];
    hki_segment_full_text(comm->engine->segment, bytes, error);
    return hki_error(comm, HK_NO_MEMORY, "hk_mem_alloc: %s", error);
}

HK_API hk_status hk_mem_free(hk_comm *comm, void *ptr)
{
    hk_status status = hki_comm_usable(comm);
    if (status || !ptr) return status;
    hki_lock_take(&comm->engine->lock);
    if (!hki_segment_free(comm->engine->segment, ptr))
        status = hki_error(comm, HK_INVALID, "hk_mem_free: ptr does not come from hk_mem_alloc");
    hki_lock_give(&comm->engine->lock);
    return status;
}

/* Pages must not move while an operation of any communicator of this process uses them. Nor may
 * pinned ones, which a GPU copies by their physical address. The lock is held. */
static hk_status check_movable(hk_comm *comm, const uint8_t *ptr, size_t bytes, const char *call)
{
    for (const hki_poller *p = comm->engine->pollers; p; p = p->next)
        if (hki_tasks_use(&hki_comm_of(p)->tasks, ptr, bytes))
            return hki_error(comm, HK_INVALID,
                             "%s: an operation on that memory is under way: wait for it first",
                             call);
    hki_device *d = &comm->engine->device;
    if (!bytes) return HK_OK;
    if (!hki_device_pinned(d, ptr) && !hki_device_pinned(d, ptr + bytes - 1)) return HK_OK;
    return hki_error(comm, HK_UNSUPPORTED,
                     "%s: %zu bytes at %p are pinned for a GPU, so their pages cannot move: unpin "
                     "them first (cudaHostUnregister)",
                     call, bytes, (const void *)ptr);
}

HK_API hk_status hk_mem_register(hk_comm *comm, void *ptr, size_t bytes)
{
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!ptr || bytes > SIZE_MAX / 2)
        return hki_error(comm, HK_INVALID, "hk_mem_register: %s",
                         ptr ? "bytes exceed the address space" : "ptr is NULL");
    hki_engine *e = comm->engine;
    hki_lock_take(&e->lock);
    status = hki_host_only(comm, "hk_mem_register", "ptr", ptr);
    if (!status) status = check_movable(comm, ptr, bytes, "hk_mem_register");
    const char *why = status ? NULL : hki_segment_register(e->segment, ptr, bytes);
    e->shares_memory |= !status && !why;
    hki_lock_give(&e->lock);
    return why ? hki_error(comm, HK_UNSUPPORTED, "hk_mem_register: %zu bytes at %p: %s", bytes, ptr,
                           why)
               : status;
}

HK_API hk_status hk_mem_share_on_fork(hk_comm *comm, void *ptr)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_lock_take(&comm->engine->lock);
    const bool found = hki_segment_share_on_fork(comm->engine->segment, ptr);
    hki_lock_give(&comm->engine->lock);
    if (found) return HK_OK;
    return hki_error(comm, HK_INVALID,
                     "hk_mem_share_on_fork: ptr is not registered: call hk_mem_register first");
}

HK_API hk_status hk_mem_deregister(hk_comm *comm, void *ptr)
{
    hk_status status = hki_comm_usable(comm);
    if (status || !ptr) return status;
    hki_lock_take(&comm->engine->lock);
    const size_t bytes = hki_segment_registered(comm->engine->segment, ptr);
    status = check_movable(comm, ptr, bytes, "hk_mem_deregister");
    const bool found = !status && hki_segment_disown(comm->engine->segment, ptr);
    hki_lock_give(&comm->engine->lock);
    return found || status
               ? status
               : hki_error(comm, HK_INVALID,
                           "hk_mem_deregister: ptr was not registered by hk_mem_register");
}
