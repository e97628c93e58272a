/* SPDX-License-Identifier: Apache-2.0
 * Checks of arguments that several public functions share. */
#ifndef HKI_CHECK_H
#define HKI_CHECK_H

#include "comm/comm.h"

/* ---- options.c; the lock is held */
/* Validates *options, which is not NULL. Replaces it by NULL if it has only defaults, and by
 * `storage` if it lacks fields. */
hk_status hki_options_read(hk_comm *, hki_op, const void *p2p_buf, const hk_options **options,
                           hk_options *storage);

/* ---- gpu_buffers.c; the lock is held */
/* Returns HK_OK if the CPU may use that memory, and otherwise an error that names the argument. */
hk_status hki_host_only(hk_comm *, const char *call, const char *argument, const void *at);
/* Accepts a residual in host memory, or on the GPU of the call's buffers. */
hk_status hki_check_residual(hk_comm *, const void *residual, const hki_location *buffers);
/* hki_locate_buffers for addresses that are not remembered as the host's. */
hk_status hki_query_buffers(hk_comm *, hki_op, const void *send, const void *recv,
                            const hk_options *, hki_location *);
/* Finds the GPU whose stream an operation follows, or sets HKI_HOST. An empty buffer is NULL. */
static inline hk_status hki_locate_buffers(hk_comm *comm, hki_op op, const void *send,
                                           const void *recv, const hk_options *o,
                                           hki_location *where)
{
    hki_device *d = &comm->engine->device;
    where->gpu = HKI_HOST;
    const bool known = (!send || *hki_device_slot(d, send) == send) &&
                       (!recv || *hki_device_slot(d, recv) == recv) && !(o && o->stream);
    return HKI_LIKELY(known) ? HK_OK : hki_query_buffers(comm, op, send, recv, o, where);
}

/* A call that cannot be part of a group, made inside one by this thread: HK_INVALID. The lock is
 * not held. */
hk_status hki_outside_group(hk_comm *, const char *call);

static inline bool hki_options_only_tag(const hk_options *o)
{
    return !o->timeout_us && !o->algorithm && !o->wire && !o->after_count && !o->done &&
           !o->source && !o->residual && !o->stream;
}

#endif
