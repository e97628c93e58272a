/* SPDX-License-Identifier: Apache-2.0
 * Reads the variables that launchers and job scripts set. Callers own the buffers. */
#ifndef HKI_LAUNCHER_ENV_H
#define HKI_LAUNCHER_ENV_H

#include "base/base.h"

#define HKI_LAUNCHER_VALUE_BYTES 256

/* Copies a variable without surrounding white space and quotes. A value that does not fit ends in
 * its hash, so different values stay different. Returns `value`, or NULL if `name` is NULL, unset
 * or blank. */
const char *hki_launcher_env(const char *name, char value[HKI_LAUNCHER_VALUE_BYTES]);
/* Does the same with a buffer that lives until the end of the enclosing block. */
#define HKI_LAUNCHER_ENV(name) hki_launcher_env(name, (char[HKI_LAUNCHER_VALUE_BYTES]){0})

/* Returns the value of a variable as a number, or `fallback` if it is not one. */
uint32_t hki_launcher_env_number(const char *name, uint32_t fallback);
/* Returns whether HOCKET_JOB was set by `hocket run` rather than by the user. */
bool hki_launcher_env_job_is_generated(void);
/* Returns whether srun started this process or an ancestor as a task. A batch script, an salloc
 * shell and an ssh session are not tasks. */
bool hki_launcher_env_in_slurm_step(void);

#endif
