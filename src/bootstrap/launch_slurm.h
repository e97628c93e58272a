/* SPDX-License-Identifier: Apache-2.0
 * Interprets the environment of a Slurm job. */
#ifndef HKI_LAUNCH_SLURM_H
#define HKI_LAUNCH_SLURM_H

#include "bootstrap/launch.h"

/* Returns whether this is a batch script's process, which has the variables of task 0. */
bool hki_slurm_lacks_srun(void);
/* Returns whether the PMIx variables are those of this step rather than of an outer launcher. */
bool hki_slurm_serves_pmix(void);
/* Sets `address` and `root` from the node list. Returns false outside a Slurm job. */
bool hki_slurm_find_address(hki_launch *);

#endif
