/* SPDX-License-Identifier: Apache-2.0
 * Interprets the environment of a Slurm job. */
#ifndef HKI_LAUNCH_SLURM_H
#define HKI_LAUNCH_SLURM_H

#include "bootstrap/launchers/launch.h"

/* Returns whether this is a batch script's process, which has the variables of task 0. */
bool hki_slurm_lacks_srun(void);
/* Returns whether the PMIx variables are those of this step rather than of an outer launcher. */
bool hki_slurm_serves_pmix(void);
/* Sets `address`, `root` and `step` from the node list. Returns false outside a Slurm job. */
bool hki_slurm_find_address(hki_launch *);
/* Writes the name of a node of this step. Returns false after the last one. */
bool hki_slurm_step_node(uint32_t node, char *name, size_t cap);

/* ---- launch_search.c */
/* Returns whether Slurm's node names are host names, which its NodeAddr makes optional. */
bool hki_slurm_nodes_resolve(void);
/* Waits until the root listens on some node of the step. Returns false with text on a timeout. */
bool hki_slurm_find_root(const hki_launch *, hki_proof *, uint64_t deadline_us, uint32_t *node,
                         char text[HKI_RENDEZVOUS_TEXT]);

#endif
