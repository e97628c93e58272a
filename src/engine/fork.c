/* SPDX-License-Identifier: Apache-2.0
 * Keeps a forked child away from its parent's engine. */
#include "engine/process.h"

#include "diag/log.h"
#include "os/fork_memory.h"
#include "os/os.h"

#define FORK_US 100000    /* for a thread to let go of the engine before a fork */
#define REGION_US 5000000 /* and for workers to stop, unless a signal handler among them forks */

hki_process_state hki_process = {.lock = PTHREAD_MUTEX_INITIALIZER};
_Atomic uint64_t hki_forks;
static bool still; /* before a fork: the engine's lock is taken for it */

/* Asking for the lock ends a parallel region, but a preempted worker may take long to leave it. */
bool hki_engine_try_lock(hki_engine *e)
{
    const uint64_t begin_us = hki_now_us();
    for (uint64_t until_us = begin_us + FORK_US; !hki_lock_try_or_ask(&e->lock); hki_yield()) {
        const uint64_t now_us = hki_now_us();
        if (hki_workers_are_busy(&e->workers) && now_us < begin_us + REGION_US)
            until_us = now_us + FORK_US;
        if (now_us >= until_us) return false;
    }
    return true;
}

/* The child gets a copy of the engine that is not in the middle of a change. If a thread does not
 * let go of it, which may be the one that forks, the child does without. */
static void before_fork(void)
{
    pthread_mutex_lock(&hki_process.lock);
    still = hki_process.engine && hki_engine_try_lock(hki_process.engine);
    if (!hki_fork_memory_prepare())
        HKI_LOG(WARN, SHM, -1,
                "fork: cannot copy registered memory, so the child exits or gets none of it: "
                "check `ulimit -v` and `ulimit -n`, or deregister it before the fork");
}

static void in_parent(void)
{
    hki_fork_memory_parent();
    if (still) hki_lock_give(&hki_process.engine->lock);
    pthread_mutex_unlock(&hki_process.lock);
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
    pthread_mutex_init(&hki_process.lock, NULL);
}

void hki_fork_install_handlers(void) { pthread_atfork(before_fork, in_parent, in_child); }
