/* SPDX-License-Identifier: Apache-2.0
 *
 * A lock of one word, which is zero when new. It is free, held, or held while others sleep for it
 * (U. Drepper, "Futexes Are Tricky", 2011, section 6). Every call of the library takes it. Unlike a
 * pthread mutex, it compiles to an instruction or two if no other thread holds it. It is not
 * recursive, not fair, and cannot be shared between processes. */
#ifndef HKI_OS_LOCK_H
#define HKI_OS_LOCK_H

#include "base/base.h"

#include <pthread.h>
#include <stdatomic.h>

typedef struct hki_lock {
    _Atomic uint32_t word;
    _Atomic uintptr_t owner; /* the last thread that took it */
} hki_lock;
enum { HKI_LOCK_FREE, HKI_LOCK_HELD, HKI_LOCK_WANTED };

/* Sleeps while *word is value, timeout_us at most (UINT64_MAX: no limit); may return early. Within
 * one process. */
HKI_EXPORT void hki_futex_wait(_Atomic uint32_t *word, uint32_t value, uint64_t timeout_us);
HKI_EXPORT void hki_futex_wake(_Atomic uint32_t *word, bool all);

HKI_EXPORT void hki_lock_wait(hki_lock *); /* the slow half of taking it */

/* For exit and fork, which a signal handler may call while its own thread holds the lock. Gives up
 * soon in that case. Another thread gets seconds, because a loaded host may have preempted it. */
bool hki_lock_take_timed(hki_lock *);

static inline bool hki_lock_note_owner(hki_lock *l, bool is_taken)
{
    if (is_taken) atomic_store_explicit(&l->owner, (uintptr_t)pthread_self(), memory_order_relaxed);
    return is_taken;
}

static inline bool hki_lock_try(hki_lock *l)
{
    uint32_t was = HKI_LOCK_FREE;
    const bool is_taken = atomic_compare_exchange_strong_explicit(
        &l->word, &was, HKI_LOCK_HELD, memory_order_acquire, memory_order_relaxed);
    return hki_lock_note_owner(l, is_taken);
}

/* The same, but if it fails the holder sees hki_lock_wanted. */
static inline bool hki_lock_try_or_ask(hki_lock *l)
{
    const uint32_t was = atomic_exchange_explicit(&l->word, HKI_LOCK_WANTED, memory_order_acquire);
    return hki_lock_note_owner(l, was == HKI_LOCK_FREE);
}

static inline void hki_lock_take(hki_lock *l)
{
    if (HKI_UNLIKELY(!hki_lock_try(l))) hki_lock_wait(l);
}

/* Does anybody hold it? For assertions: true says nothing about who. */
static inline bool hki_lock_held(const hki_lock *l)
{
    return atomic_load_explicit(&l->word, memory_order_relaxed) != HKI_LOCK_FREE;
}

static inline void hki_lock_give(hki_lock *l)
{
    HKI_DEBUG_ASSERT(hki_lock_held(l));
    if (HKI_UNLIKELY(atomic_exchange_explicit(&l->word, HKI_LOCK_FREE, memory_order_release) ==
                     HKI_LOCK_WANTED))
        hki_futex_wake(&l->word, false);
}

/* Does somebody sleep for it? Who holds it for long lets go now and then. */
static inline bool hki_lock_wanted(hki_lock *l)
{
    return atomic_load_explicit(&l->word, memory_order_relaxed) == HKI_LOCK_WANTED;
}

#endif
