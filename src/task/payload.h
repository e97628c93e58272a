/* SPDX-License-Identifier: Apache-2.0
 *
 * Access to a task's buffers, and why the task waits. Point-to-point, channels and failure
 * detection use this for every kind of memory. The engine's lock is held in all functions. */
#ifndef HKI_PAYLOAD_H
#define HKI_PAYLOAD_H

#include "task/staging/staging.h"

/* Returns whether the CPU and the transports may access `in` and `out` directly. */
static inline bool hki_payload_is_direct(const hk_request *t) { return HKI_LIKELY(!t->staged); }

/* Returns whether a send or receive may use its buffer. If not, hki_payload_poll returns it. */
static inline bool hki_payload_ready(hk_request *t)
{
    return hki_payload_is_direct(t) || hki_staging_may_start(t);
}

/* Returns a send's next bytes and may lower *bytes. Returns NULL if they are not there yet. */
static inline const uint8_t *hki_payload_source(hk_request *t, size_t *bytes)
{
    return hki_payload_is_direct(t) ? t->in + t->transfer.moved : hki_staging_payload(t, bytes);
}

/* Returns whether a receive can take these bytes now. */
static inline bool hki_payload_has_room(hk_request *t, size_t bytes)
{
    return hki_payload_is_direct(t) || hki_staging_has_room(t, bytes);
}

/* Stores a receive's next bytes, which belong at `offset`. */
static inline void hki_payload_store(hk_request *t, size_t offset, const uint8_t *data,
                                     size_t bytes, bool non_temporal)
{
    if (!hki_payload_is_direct(t)) return hki_staging_receive(t, data, bytes);
    if (bytes) (non_temporal ? hki_copy_streaming : hki_copy_any)(t->out + offset, data, bytes);
}

/* Finishes a send or receive whose transfer is complete, once its data is in place. */
static inline void hki_payload_finish(hk_request *t)
{
    if (!hki_payload_is_direct(t) && t->kind == HKI_TASK_RECV) return hki_staging_end_receive(t);
    hki_task_finish(t, HK_OK);
}

/* Returns the sends and receives that may now start or finish, linked by `queue`. */
static inline hk_request *hki_payload_poll(hki_tasks *tasks)
{
    return HKI_UNLIKELY(tasks->staging != NULL) ? hki_staging_poll(tasks) : NULL;
}

/* Returns whether the task needs nothing from other ranks now. */
static inline bool hki_payload_is_pending(const hk_request *t)
{
    const hki_staged *s = t->staged;
    if (HKI_LIKELY(!s)) return false;
    return t->kind == HKI_TASK_COLLECTIVE ? !s->windows.running : !s->ready || s->transfer.received;
}

/* What on its own rank holds a task up. Failure reports carry these numbers. */
typedef enum hki_wait_reason { HKI_NO_LOCAL_WAIT, HKI_STREAM_WAIT, HKI_COPY_WAIT } hki_wait_reason;

static inline hki_wait_reason hki_payload_wait_reason(const hk_request *t)
{
    if (t->watched == HKI_WATCHED_BEHIND) return HKI_STREAM_WAIT;
    if (!hki_payload_is_pending(t) || !t->staged->queried) return HKI_NO_LOCAL_WAIT;
    return t->staged->ready ? HKI_COPY_WAIT : HKI_STREAM_WAIT;
}

#endif
