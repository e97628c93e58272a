/* SPDX-License-Identifier: Apache-2.0
 * Best fit over a list, up to twice the size: a pending call must not hold much more than it needs.
 * A new buffer replaces smaller idle ones of as many bytes, so the pool stays near the peak of what
 * is in use. */
#include "os/pool.h"

#include <pthread.h>
#include <stdatomic.h>

#define MIN_POOLED_BYTES ((size_t)64 << 10) /* malloc reuses smaller blocks by itself */

typedef struct pool_header {
    _Alignas(HKI_LINE) struct pool_header *next;
    size_t bytes;
    bool is_kept;
} pool_header;

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pool_header *idle;
static _Atomic uint64_t seen_sizes; /* a bit for each power of two */
static _Atomic uint64_t used_count, fresh_count;

static void take_mutex(void) { pthread_mutex_lock(&mutex); }
static void unlock(void) { pthread_mutex_unlock(&mutex); }
static void guard_fork(void) { pthread_atfork(take_mutex, unlock, unlock); }

static void lock(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, guard_fork);
    take_mutex();
}

static pool_header *take_best(size_t bytes)
{
    pool_header **best = NULL;
    lock();
    for (pool_header **at = &idle; *at && !(best && (*best)->bytes == bytes); at = &(*at)->next)
        if ((*at)->bytes >= bytes && (*at)->bytes <= (best ? (*best)->bytes : 2 * bytes)) best = at;
    pool_header *found = best ? *best : NULL;
    if (found) *best = found->next;
    unlock();
    return found;
}

static void release(size_t bytes)
{
    for (size_t freed = 0; freed < bytes;) {
        lock();
        pool_header **at = &idle;
        while (*at && (*at)->bytes >= bytes)
            at = &(*at)->next;
        pool_header *h = *at;
        if (h) *at = h->next;
        unlock();
        if (!h) return;
        freed += h->bytes;
        hki_free(h);
    }
}

void *hki_pool_alloc(size_t bytes)
{
    if (bytes > SIZE_MAX / 2) return NULL;
    bool is_kept = false;
    if (bytes >= MIN_POOLED_BYTES) {
        const uint64_t power = 1ULL << (63 - __builtin_clzll(bytes));
        bytes = hki_round_up(bytes, power / 8); /* for lengths that change */
        used_count++;
        pool_header *found = take_best(bytes);
        if (found) return found + 1;
        fresh_count++;
        /* A single large call must not keep its memory for the rest of the job. */
        is_kept = atomic_fetch_or(&seen_sizes, power) & power;
        release(bytes);
    }
    pool_header *h = hki_alloc_unset(sizeof *h + bytes);
    if (!h) return NULL;
    *h = (pool_header){.bytes = bytes, .is_kept = is_kept};
    return h + 1;
}

void hki_pool_free(void *memory)
{
    pool_header *h = memory ? (pool_header *)memory - 1 : NULL;
    if (!h || !h->is_kept) return hki_free(h);
    lock();
    h->next = idle;
    idle = h;
    unlock();
}

void hki_pool_release(void)
{
    if (atomic_exchange(&seen_sizes, 0)) release(SIZE_MAX);
}

void hki_pool_counts(uint64_t *used, uint64_t *fresh)
{
    *used = used_count;
    *fresh = fresh_count;
}
