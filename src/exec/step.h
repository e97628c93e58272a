/* SPDX-License-Identifier: Apache-2.0
 * One step in one chunk. It is carried out completely, or not started. */
#ifndef HKI_STEP_H
#define HKI_STEP_H

#include "exec/exec.h"

/* HKI_NOT_YET: run->waiting_for tells for whom. HKI_BROKEN: run->status and run->culprit are set.
 */
hki_go hki_step_try(hki_run *, const hki_step *, uint32_t chunk);
/* The same for a step that sends or reads encoded messages. */
hki_go hki_step_encoded(hki_run *, const hki_step *, uint32_t chunk);
/* Looks up to so often for what the blocked run lacks; if it comes, the run can go on (or is done:
 * run->chunk tells). */
hki_go hki_step_await(hki_run *, uint32_t looks);
/* All steps from run->step on, in order, on the fast path. */
hki_go hki_steps_fast_path(hki_run *);

/* Returns for how many chunks a step is done, with either executor. */
uint32_t hki_step_chunks_done(const hki_run *, uint32_t step);

/* After the last step: done once nothing of the run's buffers is lent any more. */
hki_run_state hki_run_end(hki_run *);

#endif
