/* SPDX-License-Identifier: Apache-2.0
 * The parameters of copies through shared memory, by CPU. Every profile works on every CPU.
 *
 * A profile's fragment is the default of HOCKET_SLOT_BYTES. That is 64 KiB if a communicator's
 * ranks differ in their profiles or are oversubscribed. */
#ifndef HKI_COPY_PROFILE_H
#define HKI_COPY_PROFILE_H

#include "base/base.h"

#include <stdatomic.h>

typedef struct hki_copy_profile {
    const char *name, *measured_on;
    /* After so many bytes, a writer returns to its ring's start if all were read. 0: L2's size. */
    size_t ring_bytes;
    /* Here it returns anyway, and waits for the readers, unless the message is eager. 0: never. */
    size_t ring_limit_bytes;
    size_t fragment_bytes;
    bool rep_movsb;        /* instead of the vector loop */
    bool non_temporal;     /* such stores to the ring are worth timing */
    size_t prefetch_bytes; /* how far the loop prefetches for write; 0: not at all */
    size_t cma_bytes;      /* from which CMA is timed */
} hki_copy_profile;

/* Ends with an entry without name. Ranks exchange indexes; 0 is the generic profile. */
extern const hki_copy_profile hki_copy_profiles[];
extern _Atomic uint16_t hki_copy_profile_index; /* of this process */

/* Selects a profile by name, or that of this CPU for NULL or "auto". Returns false if there is
 * none, and changes nothing then. Any thread may call it. */
bool hki_copy_profile_select(const char *name);

static inline const hki_copy_profile *hki_copy_profile_in_use(void)
{
    return &hki_copy_profiles[atomic_load_explicit(&hki_copy_profile_index, memory_order_relaxed)];
}

#endif
