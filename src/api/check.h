/* SPDX-License-Identifier: Apache-2.0
 * Checks of arguments that several public functions share. */
#ifndef HKI_CHECK_H
#define HKI_CHECK_H

#include "comm/comm.h"

/* ---- gpu_buffers.c; the lock is held */
/* Returns HK_OK if the CPU may use that memory, and otherwise an error that names the argument. */
hk_status hki_host_only(hk_comm *, const char *call, const char *argument, const void *at);
/* Finds the GPU through which an operation is staged, or sets HKI_HOST. An empty buffer is NULL. */
hk_status hki_locate_buffers(hk_comm *, hki_op, const void *send, const void *recv,
                             const hk_options *, hki_location *);

/* A call that cannot be part of a group, made inside one by this thread: HK_INVALID. The lock is
 * not held. */
hk_status hki_outside_group(hk_comm *, const char *call);

#endif
