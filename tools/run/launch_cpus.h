/* SPDX-License-Identifier: Apache-2.0
 * Divides the allowed CPUs among the ranks of this machine. */
#ifndef HOCKET_LAUNCH_CPUS_H
#define HOCKET_LAUNCH_CPUS_H

#include <stdbool.h>

typedef struct launch_cpus launch_cpus;

/* The caller frees the result with free(). */
launch_cpus *launch_cpus_new(int ranks, bool bound);
/* Returns how many compute threads each rank should run. */
int launch_cpus_threads(const launch_cpus *);
/* Binds the calling process to the CPUs of a rank, if ranks are bound and the kernel allows it. */
void launch_cpus_bind(const launch_cpus *, int rank);

#endif
