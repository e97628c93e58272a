/* SPDX-License-Identifier: Apache-2.0
 *
 * The worker threads of an engine. They run only within a parallel region, which the holder of the
 * engine's lock opens and joins. So all other code still has the engine to itself. */
#ifndef HKI_WORKERS_H
#define HKI_WORKERS_H

#include "net/net.h"
#include "os/lock.h"

#include <pthread.h>

typedef struct hki_region {
    /* Does a bounded amount of work on one item, without waiting. Returns whether anything moved.
     * One thread at a time calls it for an item. */
    bool (*advance)(void *arg, uint32_t item);
    void *arg;
    uint32_t items, threads; /* the caller counts as a thread */
    uint32_t advances;       /* per thread, after which it ends */
    bool has_work;           /* so all workers wake at once */
    hki_lock *yields_to;     /* the region ends early if another thread wants this lock; or NULL */
} hki_region;

/* Zeroed, it has no threads. */
typedef struct hki_workers {
    pthread_t ids[HKI_MAX_THREADS - 1];
    uint32_t started;
    _Atomic uint32_t numbered;
    atomic_bool stops;
    hki_region region;
    _Atomic uint32_t inside;   /* the workers in the region, and whether more may enter */
    _Atomic uint32_t advances; /* in this region */
    _Atomic uint32_t wakeups, sleepers;
    atomic_bool caller_sleeps;
    atomic_bool is_taken[HKI_WORKER_CHANNELS]; /* by item */
} hki_workers;

typedef enum hki_region_end {
    HKI_REGION_IDLE,    /* nothing has moved */
    HKI_REGION_BLOCKED, /* nothing moves any more */
    HKI_REGION_PAUSED   /* there may be more work */
} hki_region_end;

/* Starts the workers that so many threads need, as far as the system allows. */
void hki_workers_start(hki_workers *, uint32_t threads);
/* Advances the items until none moves, or the region ends. No worker runs once it has returned. */
hki_region_end hki_workers_run(hki_workers *, const hki_region *);
/* Implements hki_worker_pair. */
void hki_workers_run_pair(void *workers, bool (*advance)(void *, uint32_t), void *arg,
                          bool has_work);
/* Returns whether a region is running. It needs no lock. */
static inline bool hki_workers_are_busy(hki_workers *w) { return atomic_load(&w->inside); }
/* Returns the CPU time of all workers so far. */
uint64_t hki_workers_cpu_ns(const hki_workers *);
void hki_workers_stop(hki_workers *);

#endif
