/* SPDX-License-Identifier: Apache-2.0
 * HOCKET_THREADS: reads the settings, and decides which calls of a communicator may be split. */
#ifndef HKI_COMM_THREADS_H
#define HKI_COMM_THREADS_H

#include "comm/comm.h"

/* Returns false with a text. With `auto`, `count` has only the threads that interfaces add. */
bool hki_threads_read(hki_threads *, char error[160]);
/* Applies the settings of all ranks, once the layout is known. All ranks get the same result.
 * `auto_streams` is the most that HOCKET_SOCKETS=auto gives any rank. */
void hki_threads_apply(hk_comm *, uint32_t auto_streams);

#endif
