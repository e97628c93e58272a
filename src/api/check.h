/* SPDX-License-Identifier: Apache-2.0
 * Checks of arguments that several public functions share. */
#ifndef HKI_CHECK_H
#define HKI_CHECK_H

#include "comm/comm.h"

/* HK_OK if that memory is the host's. Otherwise HK_UNSUPPORTED, with a sentence that names the
 * call's argument and the GPU. The lock is held. */
hk_status hki_check_device(hk_comm *, const char *call, const char *argument, const void *at);
static inline hk_status hki_host_only(hk_comm *comm, const char *call, const char *argument,
                                      const void *at)
{
    if (HKI_LIKELY(*hki_device_slot(&comm->engine->device, at) == at)) return HK_OK;
    return hki_check_device(comm, call, argument, at);
}
/* A call that cannot be part of a group, made inside one by this thread: HK_INVALID. The lock is
 * not held. */
hk_status hki_outside_group(hk_comm *, const char *call);

#endif
