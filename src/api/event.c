/* SPDX-License-Identifier: Apache-2.0
 * The public functions of events. */
#include "comm/comm.h"

static hk_status created(hk_event *event, hk_event **out)
{
    *out = event;
    return event ? HK_OK : hki_error(NULL, HK_NO_MEMORY, "out of memory for an event");
}

HK_API hk_status hk_event_create(hk_event **event)
{
    return event ? created(hki_event_new(), event)
                 : hki_error(NULL, HK_INVALID, "hk_event_create: event is NULL");
}

HK_API hk_status hk_event_record(hk_event *event)
{
    if (!event) return hki_error(NULL, HK_INVALID, "hk_event_record: event is NULL");
    hki_event_record(hki_event_hold(event), HK_OK); /* who waits for it may destroy it at once */
    hki_event_drop(event);
    return HK_OK;
}

HK_API hk_status hk_event_reset(hk_event *event)
{
    if (!event) return hki_error(NULL, HK_INVALID, "hk_event_reset: event is NULL");
    if (hki_event_reset(event)) return HK_OK;
    return hki_error(
        NULL, HK_INVALID,
        "hk_event_reset: operations wait for this event: reset it once they have started");
}

HK_API hk_status hk_request_event(hk_request *request, hk_event **event)
{
    if (!request || !event)
        return hki_error(NULL, HK_INVALID, "hk_request_event: %s is NULL",
                         request ? "event" : "request");
    *event = NULL;
    hk_status status = hki_comm_usable(hki_comm_of_request(request));
    if (status) return status;
    hki_lock_take(&hki_comm_of_request(request)->engine->lock);
    if (!request->event && (request->event = hki_event_new()) && hki_task_over(request)) {
        *event = hki_event_hold(request->event);
        hki_event_finish(&request->event, request->status);
    } else if (request->event) {
        *event = hki_event_hold(request->event);
        hki_task_record_future(request);
        hki_progress_need_now(request->tasks->engine);
    }
    hki_lock_give(&hki_comm_of_request(request)->engine->lock);
    return created(*event, event);
}

HK_API hk_status hk_event_query(const hk_event *event, int *recorded)
{
    if (!event || !recorded)
        return hki_error(NULL, HK_INVALID, "hk_event_query: %s is NULL",
                         event ? "recorded" : "event");
    *recorded = (int)atomic_load(&event->recorded);
    return HK_OK;
}

HK_API hk_status hk_event_wait(hk_event *event, uint64_t timeout_us)
{
    if (!event) return hki_error(NULL, HK_INVALID, "hk_event_wait: event is NULL");
    if (hki_in_callback())
        return hki_error(NULL, HK_INVALID,
                         "hk_event_wait cannot be called in a callback: it would block progress");
    return hki_event_wait(event, timeout_us);
}

HK_API void hk_event_destroy(hk_event *event)
{
    if (event) hki_event_drop(event);
}
