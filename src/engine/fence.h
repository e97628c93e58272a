/* SPDX-License-Identifier: Apache-2.0
 * Chooses how an engine's sleepers and their writers fence (docs/internals/design.md#sleeping). */
#ifndef HKI_ENGINE_FENCE_H
#define HKI_ENGINE_FENCE_H

#include "engine/engine.h"

/* Call it with the lock held, before a new communicator opens its routes. `job_ranks`: how many
 * ranks the job is known to have. */
void hki_fence_choose(hki_engine *, uint32_t job_ranks, bool leaves_host);

#endif
