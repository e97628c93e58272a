/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides how long a caller may spin and yield before it sleeps. The engine's lock is held.
 *
 * Spinning pays if the message arrives meanwhile, because it saves a wakeup. So each short wait
 * earns the cost of a wakeup as credit, and each long wait spends what it has spun in vain. A busy
 * loop keeps its full credit. An idle server soon has none, even if a few short waits follow each
 * long one. The constants are from an AMD EPYC in a virtual machine. */
#ifndef HKI_ENGINE_SPIN_CREDIT_H
#define HKI_ENGINE_SPIN_CREDIT_H

#include "base/base.h"

/* Ranks that compute between their calls arrive up to about this far apart. One that sleeps wakes
 * late, and then makes the others sleep at the next call. */
#define HKI_YIELD_US 1000
#define HKI_WAKEUP_US 16
#define HKI_SPIN_US 128 /* for the spins and the first yields */
#define HKI_MAX_CREDIT_US (4 * HKI_YIELD_US)

typedef struct hki_spin_credit {
    uint32_t spent_us;
} hki_spin_credit;

/* Returns whether a wait should hardly spin. */
static inline bool hki_credit_is_low(const hki_spin_credit *c)
{
    return c->spent_us > HKI_MAX_CREDIT_US - HKI_SPIN_US;
}

/* Returns for how long a wait may go on yielding. */
static inline uint32_t hki_credit_yield_us(const hki_spin_credit *c, uint32_t most_us)
{
    return hki_credit_is_low(c)
               ? 0
               : (uint32_t)hki_min(most_us, HKI_MAX_CREDIT_US - HKI_SPIN_US - c->spent_us);
}

/* Counts a wait that has outlasted its spins. A long one has slept, and lasted HKI_YIELD_US. */
static inline void hki_credit_count(hki_spin_credit *c, bool is_long, uint32_t yield_us)
{
    c->spent_us = is_long
                      ? (uint32_t)hki_min(c->spent_us + HKI_SPIN_US + yield_us, HKI_MAX_CREDIT_US)
                      : c->spent_us - (uint32_t)hki_min(c->spent_us, HKI_WAKEUP_US);
}

#endif
