/* SPDX-License-Identifier: Apache-2.0
 * The functions of unstable/ordering.h. */
#include "comm/comm.h"

#include "os/os.h"

#include <hocket/unstable/ordering.h>

typedef struct memory_release {
    hki_tasks *tasks;
    const void *memory;
    size_t bytes;
    hk_status status;
} memory_release;

static bool is_released(void *arg)
{
    memory_release *r = arg;
    r->status = hki_input_copy_release(r->tasks, r->memory, r->bytes);
    return r->status != HK_WAIT_EXPIRED;
}

HK_API hk_status hk_tool_release_memory(hk_comm *comm, const void *memory, size_t bytes,
                                        uint64_t timeout_us)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_engine *e = comm->engine;
    memory_release release = {&comm->tasks, memory, bytes, HK_OK};
    hki_lock_take(&e->lock);
    if (!is_released(&release) && timeout_us) {
        hki_progress_enter(e);
        hki_engine_wait(e, is_released, &release,
                        hki_now_us() + hki_min(timeout_us, HKI_NO_LIMIT_US));
    }
    hki_lock_give(&e->lock);
    if (release.status != HK_NO_MEMORY) return release.status;
    return hki_error(comm, HK_NO_MEMORY,
                     "out of memory for a copy of a pending call's input: wait for it before "
                     "another call writes that buffer");
}

HK_API void hk_tool_request_holds_back(hk_request *request)
{
    if (!request || hki_comm_usable(hki_comm_of_request(request))) return;
    hki_engine *e = request->tasks->engine;
    hki_lock_take(&e->lock);
    request->holds_back = true;
    hki_lock_give(&e->lock);
}
