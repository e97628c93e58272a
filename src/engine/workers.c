/* SPDX-License-Identifier: Apache-2.0
 *
 * Any thread advances any item, and stays with one for as long as it moves. So a worker that is
 * missing or late delays nothing. Workers never wait for the network: a busy thread wakes them. */
#include "engine/workers.h"

#include "os/os.h"
#include "os/thread.h"

#define OPEN (1U << 31) /* in `inside` */
/* A thread wakes another after this long with work, and sleeps after this long without. It is about
 * the cost of a wakeup on a virtual Skylake Xeon. */
#define WAKEUP_US 50

static void wake_workers(hki_workers *w, bool all)
{
    atomic_fetch_add(&w->wakeups, 1);
    if (atomic_load(&w->sleepers)) hki_futex_wake(&w->wakeups, all);
}

static bool wake_caller(hki_workers *w)
{
    const bool sleeps = atomic_load(&w->caller_sleeps);
    if (sleeps) hki_futex_wake(&w->inside, false);
    return sleeps;
}

/* Tries each free item, beginning with *item, until one moves. */
static bool advance_any(hki_workers *w, uint32_t *item)
{
    const hki_region *r = &w->region;
    for (uint32_t k = 0; k < r->items; k++) {
        const uint32_t i = (*item + k) % r->items;
        atomic_bool *is_taken = &w->is_taken[i];
        if (atomic_load(is_taken) || atomic_exchange(is_taken, true)) continue;
        const bool moved = r->advance(r->arg, i);
        atomic_store(is_taken, false);
        if (!moved) continue;
        *item = i;
        return true;
    }
    return false;
}

/* Returns when the region closes, or this thread finds no work. The caller is thread 0. */
static void work(hki_workers *w, uint32_t thread)
{
    const hki_region *r = &w->region;
    uint32_t item = thread;
    uint64_t idle_at_us = hki_now_us(), moved_at_us = idle_at_us;
    while (atomic_load(&w->inside) & OPEN) {
        if (!advance_any(w, &item)) {
            idle_at_us = hki_now_us();
            if (atomic_load(&w->inside) == OPEN || idle_at_us > moved_at_us + WAKEUP_US) return;
            hki_yield();
            continue;
        }
        moved_at_us = hki_now_us();
        if (atomic_fetch_add(&w->advances, 1) >= r->advances * r->threads ||
            (r->yields_to && hki_lock_wanted(r->yields_to)))
            atomic_fetch_and(&w->inside, ~OPEN);
        else if (moved_at_us > idle_at_us + WAKEUP_US && !wake_caller(w) &&
                 (atomic_load(&w->inside) & ~OPEN) + 1 < r->threads)
            wake_workers(w, false);
    }
}

static void join_region(hki_workers *w, uint32_t thread)
{
    uint32_t inside = atomic_load(&w->inside);
    while (inside & OPEN && !atomic_compare_exchange_weak(&w->inside, &inside, inside + 1)) {
    }
    if (!(inside & OPEN)) return;
    if ((inside & ~OPEN) + 1 < w->region.threads) work(w, thread);
    if ((atomic_fetch_sub(&w->inside, 1) & ~OPEN) == 1) wake_caller(w);
}

static void *body(void *arg)
{
    hki_workers *w = arg;
    const uint32_t thread = atomic_fetch_add(&w->numbered, 1) + 1;
    for (;;) {
        const uint32_t seen = atomic_load(&w->wakeups);
        if (atomic_load(&w->stops)) return NULL;
        join_region(w, thread);
        atomic_fetch_add(&w->sleepers, 1);
        hki_futex_wait(&w->wakeups, seen, UINT64_MAX);
        atomic_fetch_sub(&w->sleepers, 1);
    }
}

void hki_workers_start(hki_workers *w, uint32_t threads)
{
    HKI_ASSERT(threads <= HKI_MAX_THREADS);
    while (w->started + 1 < threads && !hki_thread_start(&w->ids[w->started], body, w))
        w->started++;
}

hki_region_end hki_workers_run(hki_workers *w, const hki_region *region)
{
    w->region = *region;
    atomic_store(&w->advances, 0);
    atomic_store(&w->inside, OPEN);
    if (region->has_work && region->threads > 1) wake_workers(w, true);
    for (;;) {
        work(w, 0);
        uint32_t inside = OPEN;
        if (atomic_compare_exchange_strong(&w->inside, &inside, 0))
            return atomic_load(&w->advances) ? HKI_REGION_BLOCKED : HKI_REGION_IDLE;
        if (!inside) return HKI_REGION_PAUSED;
        atomic_store(&w->caller_sleeps, true);
        hki_futex_wait(&w->inside, inside, UINT64_MAX);
        atomic_store(&w->caller_sleeps, false);
    }
}

void hki_workers_run_pair(void *workers, bool (*advance)(void *, uint32_t), void *arg,
                          bool has_work)
{
    hki_workers_start(workers, 2);
    hki_workers_run(workers, &(hki_region){.advance = advance,
                                           .arg = arg,
                                           .items = 2,
                                           .threads = 2,
                                           .advances = UINT16_MAX,
                                           .has_work = has_work});
}

uint64_t hki_workers_cpu_ns(const hki_workers *w)
{
    uint64_t ns = 0;
    for (uint32_t k = 0; k < w->started; k++)
        ns += hki_cpu_ns_of(w->ids[k]);
    return ns;
}

void hki_workers_stop(hki_workers *w)
{
    atomic_store(&w->stops, true);
    wake_workers(w, true);
    while (w->started)
        pthread_join(w->ids[--w->started], NULL);
}
