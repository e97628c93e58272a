/* SPDX-License-Identifier: Apache-2.0
 *
 * The job identity that launchers offer. Callers own all buffers.
 *
 * hk_comm_create skips the check, because an hk_id is unique. The values of srun, flux run,
 * mpirun and torchrun identify one invocation of a launcher, and count only if it started all
 * ranks. So two mpirun commands, one per node, can form one job.
 *
 * A rank and rank 0 compare the values that both have. For example, a rank that a batch script
 * starts through ssh has no SLURM_JOB_ID, and can still join. The exception is a job that a
 * single launcher started. All its ranks share that launcher's value, so a process with no value
 * in common is from outside, and is refused. Likewise, a rank of such a job cannot join an
 * unrelated rank 0.
 *
 * After a mismatch, the second job waits for the address, which is released after bootstrap. It
 * fails immediately if a job with another HOCKET_JOB or --rdzv-id holds the TCP port, and in
 * PyTorch, whose store keeps the port.
 *
 * The nodes of hocket run --nodes compare their command, unless one srun or mpirun started them
 * all. These parts may differ:
 *
 * - the Python interpreter and its flags
 * - the folder of a program, a script, or a JSON, TOML or YAML file
 * - any other path with a slash
 * - integers up to the number of nodes, as in --shard 0 or log0.txt */
#ifndef HKI_IDENTITY_H
#define HKI_IDENTITY_H

#include "base/base.h"

#define HKI_IDENTITY_BYTES 392
#define HKI_CONFLICT_BYTES 192

/* Writes the identity of this process, which is `rank` of the job's `ranks`. The bytes are portable
 * between hosts. */
HKI_EXPORT void hki_identity_read(uint32_t rank, uint32_t ranks,
                                  uint8_t identity[HKI_IDENTITY_BYTES]);
/* Returns whether the two belong to different jobs, and writes both identities and the remedy to
 * `conflict`. The result is symmetric. `peer` may hold any bytes. */
HKI_EXPORT bool hki_identity_conflict(const uint8_t own[HKI_IDENTITY_BYTES],
                                      const uint8_t peer[HKI_IDENTITY_BYTES],
                                      char conflict[HKI_CONFLICT_BYTES]);

#endif
