/* SPDX-License-Identifier: Apache-2.0
 * Keeps a forked child away from its parent's engine. */
#include "engine/process.h"

#include "diag/log.h"
#include "os/fork_memory.h"
#include "os/os.h"

hki_process_state hki_process;
_Atomic uint64_t hki_forks;
static bool still; /* before a fork: the engine's lock is taken for it */

/* The child gets a copy of the engine that is not in the middle of a change. If a thread does not
 * let go of it, which may be the one that forks, the child does without. */
static void before_fork(void)
{
    hki_lock_take(&hki_process.lock);
    still = hki_process.engine && hki_lock_take_timed(&hki_process.engine->lock);
    if (!hki_fork_memory_prepare())
        HKI_LOG(WARN, SHM, -1,
                "fork: cannot copy registered memory, so the child exits or gets none of it: "
                "check `ulimit -v` and `ulimit -n`, or deregister it before the fork");
}

static void in_parent(void)
{
    hki_fork_memory_parent();
    if (still) hki_lock_give(&hki_process.engine->lock);
    hki_lock_give(&hki_process.lock);
}

/* In a child the parent's engine must never be touched again, but for the descriptors by which
 * others see that the parent lives. */
static void in_child(void)
{
    hki_fork_memory_child();
    hki_flight_files_after_fork();
    hki_live_trace_after_fork();
    if (still) {
        hki_close(hki_process.engine->fd_listener);
        hki_close(hki_process.engine->recorder.fd);
        for (hki_end *end = hki_process.engine->ends; end; end = end->next)
            if (end->ops->forked) end->ops->forked(end);
    }
    atomic_fetch_add(&hki_forks, 1);
    hki_process.engine = NULL;
    hki_process.lock = (hki_lock){0};
}

void hki_fork_install_handlers(void) { pthread_atfork(before_fork, in_parent, in_child); }
