/* SPDX-License-Identifier: Apache-2.0
 * Checks of arguments that several public functions share. */
#ifndef HKI_CHECK_H
#define HKI_CHECK_H

#include "comm/comm.h"

hk_status hki_reject_gpu_memory(hk_comm *, const char *call, const char *argument, int gpu);
/* HK_OK if that memory is the host's. Otherwise HK_UNSUPPORTED, with a sentence that names the
 * call's argument and the GPU. The lock is held. */
static inline hk_status hki_host_only(hk_comm *comm, const char *call, const char *argument,
                                      const void *at)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    const int gpu = hki_device_of(&comm->engine->device, at);
    return HKI_LIKELY(gpu == HKI_HOST) ? HK_OK : hki_reject_gpu_memory(comm, call, argument, gpu);
}
/* A call that cannot be part of a group, made inside one by this thread: HK_INVALID. The lock is
 * not held. */
hk_status hki_outside_group(hk_comm *, const char *call);

#endif
