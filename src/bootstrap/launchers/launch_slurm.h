/* SPDX-License-Identifier: Apache-2.0
 *
 * Interprets the environment of a Slurm job.
 *
 * A task has one PMIx session, which hocket leaves to MPI where it can. Only in the following
 * cases does hocket need it. Rank 0 then publishes a free port and a secret through PMIx.
 *
 * - HOCKET_SECURITY is secret or private, and the user wrote no secret file. One that hocket
 *   has created does not count.
 * - HOCKET_PORT_RANGE is set, or Slurm's node names do not resolve. Under srun, this case counts
 *   only if HOCKET_SECURITY is secret or private too, or an MPI library is in the process.
 * - mpirun does not start a daemon on every node through Slurm. That happens if mpirun itself
 *   runs on one of the nodes, as in a batch script. It also happens if it uses ssh, or if --host
 *   leaves some nodes out.
 *
 * libpmix must then be on all nodes or on none. Without it, the computed port and the secret
 * file apply.
 *
 * Rank 0 can be on any node. Open MPI's mpirun from a login node uses the computed port and the
 * secret file, on rank 0's node. */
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
