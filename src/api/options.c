/* SPDX-License-Identifier: Apache-2.0
 * Validates and completes a caller's hk_options. No other file reads their `size`. */
#include "api/check.h"

#include <string.h>

#define MIN_BYTES offsetof(hk_options, tag)
#define MAX_BYTES 4096
#define FIRST_RELEASE_BYTES offsetof(hk_options, residual)

static hk_status check_collective(hk_comm *comm, hki_op op, const hk_options *o)
{
    if ((uintptr_t)o->residual % sizeof(float))
        return hki_error(comm, HK_INVALID,
                         "%s: options.residual is not aligned to its 4-byte elements",
                         hki_op_name(op));
    if (o->residual && op != HKI_ALL_REDUCE)
        return hki_error(comm, HK_UNSUPPORTED, "%s: options.residual: only all_reduce has one",
                         hki_op_name(op));
    return HK_OK;
}

static hk_status check_events(hk_comm *comm, hk_event *const *events, size_t n)
{
    if (n > HKI_AFTER_MAX)
        return hki_error(comm, HK_INVALID,
                         "options.after_count is %zu, but at most %d events are possible", n,
                         HKI_AFTER_MAX);
    for (size_t i = 0; i < n; i++)
        if (!events || !events[i])
            return hki_error(comm, HK_INVALID, "options.after[%zu] of %zu is NULL", i, n);
    return HK_OK;
}

/* Sends and receives accept options whose size was never set. They have the fields of the first
 * release, and also a stream if the program is recent enough to pass GPU memory. */
static void read_without_size(hk_comm *comm, const void *buf, const hk_options *given,
                              hk_options *o)
{
    memcpy(o, given, FIRST_RELEASE_BYTES);
    o->priority = 0;
    if (buf && !hki_device_is_pageable(&comm->engine->device, buf)) o->stream = given->stream;
}

hk_status hki_options_read(hk_comm *comm, hki_op op, const void *p2p_buf,
                           const hk_options **options, hk_options *storage)
{
    const hk_options *o = *options;
    const bool collective = hki_op_is_collective(op);
    if (collective && (o->size < MIN_BYTES || o->size > MAX_BYTES))
        return hki_error(comm, HK_INVALID, "%s: options.size is %zu: start from HK_OPTIONS_INIT",
                         hki_op_name(op), o->size);
    if (HKI_UNLIKELY(o->size < sizeof *o)) {
        *storage = (hk_options)HK_OPTIONS_INIT;
        if (o->size < MIN_BYTES)
            read_without_size(comm, p2p_buf, o, storage);
        else
            memcpy(storage, o, o->size);
        o = storage;
    }
    *options = !o->tag && hki_options_only_tag(o) ? NULL : o;
    if (o->priority)
        return hki_error(comm, HK_UNSUPPORTED, "options.priority is reserved: set it to 0");
    const hk_status status = collective ? check_collective(comm, op, o) : HK_OK;
    return status ? status : check_events(comm, o->after, o->after_count);
}
