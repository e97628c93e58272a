/* SPDX-License-Identifier: Apache-2.0
 *
 * membarrier saves a fence per message, but interrupts every CPU that runs a registered process.
 * That pays only for a few ranks that rarely sleep. Registration cannot be undone, so it waits
 * until a communicator shows what kind of job this is. */
#include "engine/fence.h"

#include "os/os.h"

#define MEMBARRIER_MAX_RANKS 4

void hki_fence_choose(hki_engine *e, uint32_t job_ranks, bool leaves_host)
{
    hki_segment *s = e->segment;
    _Atomic uint32_t *fences = &hki_segment_head_of(s->base)->fences;
    s->no_membarrier |= job_ranks > MEMBARRIER_MAX_RANKS || leaves_host || e->oversubscribed;
    if (s->no_membarrier)
        s->unfenced_writers |= atomic_exchange(fences, 0) != 0;
    else if (job_ranks > 1 && !atomic_load(fences))
        atomic_store(fences, hki_fence_join());
}
