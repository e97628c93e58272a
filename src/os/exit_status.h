/* SPDX-License-Identifier: Apache-2.0
 * The exit status of a process that is not a child of this one. Thread-safe. */
#ifndef HKI_EXIT_STATUS_H
#define HKI_EXIT_STATUS_H

#include <stdint.h>

/* Returns the signal that killed the process, or -1 - code if it exited. Returns 0 if it is still
 * running, or if its parent has already reaped it. */
int32_t hki_exit_status(int pid);

#endif
