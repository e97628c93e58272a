/* SPDX-License-Identifier: Apache-2.0
 * Threads of the library. */
#ifndef HKI_OS_THREAD_H
#define HKI_OS_THREAD_H

#include "base/export.h"

#include <pthread.h>
#include <stdint.h>
#include <time.h>

/* Starts a thread that blocks all signals: they are for the program's own threads. Returns 0 or
 * -errno. */
HKI_EXPORT int hki_thread_start(pthread_t *, void *(*run)(void *), void *arg);
/* Counts the threads of this process that were started otherwise. Returns 0 without /proc. */
uint32_t hki_program_threads(void);

/* Returns the CPU-time clock of the calling thread, without a system call. */
clockid_t hki_thread_clock(void);

#endif
