/* SPDX-License-Identifier: Apache-2.0
 * Flushes all traces from one thread, so that a rank that hangs or is killed loses only its last
 * events. The thread runs while any communicator is traced. */
#include "diag/stats.h"

#include "os/thread.h"

#include <string.h>

#define FLUSH_US 250000

static struct {
    hki_lock lifecycle; /* held while the thread is started or joined; taken before `lock` */
    hki_lock lock;      /* guards the list; taken before the lock of an entry */
    hki_stats *list;
    _Atomic uint32_t running;
    pthread_t thread;
} flusher;

/* Never waits for a lock, because exit() may be called by a signal handler. */
__attribute__((destructor)) static void flush_all(void)
{
    if (!hki_lock_try(&flusher.lock)) return;
    for (hki_stats *s = flusher.list; s; s = s->next_traced) {
        if (!hki_lock_try(&s->lock)) continue;
        hki_trace_flush(s->trace);
        hki_lock_give(&s->lock);
    }
    hki_lock_give(&flusher.lock);
}

static void *run(void *unused)
{
    while (atomic_load(&flusher.running)) {
        hki_futex_wait(&flusher.running, 1, FLUSH_US);
        flush_all();
    }
    return NULL;
}

static void forget_in_child(void) { memset(&flusher, 0, sizeof flusher); }
static void watch_forks(void) { pthread_atfork(NULL, NULL, forget_in_child); }

void hki_stats_flush_periodically(hki_stats *s, bool on)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, watch_forks);
    hki_lock_take(&flusher.lifecycle);
    hki_lock_take(&flusher.lock);
    hki_stats **at = &flusher.list;
    while (*at && *at != s)
        at = &(*at)->next_traced;
    if (on || *at) *at = on ? s : s->next_traced;
    const bool needed = flusher.list != NULL, ran = atomic_exchange(&flusher.running, needed);
    hki_lock_give(&flusher.lock);
    if (needed && !ran && hki_thread_start(&flusher.thread, run, NULL)) flusher.running = 0;
    if (ran && !needed) {
        hki_futex_wake(&flusher.running, true);
        pthread_join(flusher.thread, NULL);
    }
    hki_lock_give(&flusher.lifecycle);
}

void hki_stats_process_event(const hk_tool_event *e)
{
    bool written = false;
    hki_live_trace_put(NULL, 0, e);
    hki_lock_take(&flusher.lock);
    for (hki_stats *s = flusher.list; s && !written; s = s->next_traced) {
        hki_lock_take(&s->lock);
        written = !s->trace->ended && e->begin_ns >= s->from_ns;
        if (written) hki_trace_put(s->trace, e);
        hki_lock_give(&s->lock);
    }
    hki_lock_give(&flusher.lock);
}
