/* SPDX-License-Identifier: Apache-2.0
 *
 * A short wait for one local peer, which keeps the engine's lock and precedes a general wait.
 *
 * An oversubscribed rank normally yields at once. But while its peer runs on another CPU, a message
 * takes less than a context switch. So it spins if that has just paid, and otherwise now and then.
 */
#ifndef HKI_ENGINE_SPIN_H
#define HKI_ENGINE_SPIN_H

#include "engine/engine.h"
#include "os/os.h"

#define HKI_SHARED_CPU_SPINS 160 /* about as long as two context switches */
#define HKI_SPIN_PROBE_EVERY 16

typedef struct hki_spin {
    uint32_t round, spins;
    bool adapts;
} hki_spin;

/* `ping_pong`: the caller blocks for one small message, which needs no other rank to run. */
static inline hki_spin hki_spin_begin(const hki_engine *e, bool ping_pong)
{
    const bool tries = ping_pong && e->oversubscribed &&
                       e->failed_spins % HKI_SPIN_PROBE_EVERY == 0;
    const uint32_t usual = e->spins ? e->spins - 1 : 0;
    return (hki_spin){.spins = tries ? HKI_SHARED_CPU_SPINS : usual, .adapts = ping_pong};
}

/* Returns whether to poll once more, after yielding if the spins are used up. */
static inline bool hki_spin_again(const hki_engine *e, hki_spin *s)
{
    if (++s->round <= s->spins) return true;
    if (s->round > s->spins + e->yields) return false;
    hki_yield();
    return true;
}

static inline void hki_spin_end(hki_engine *e, const hki_spin *s)
{
    if (s->adapts && s->round) e->failed_spins = s->round <= s->spins ? 0 : e->failed_spins + 1;
}

#endif
