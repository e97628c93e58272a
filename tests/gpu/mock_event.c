/* SPDX-License-Identifier: Apache-2.0
 * The mock CUDA driver: events. An event holds the stream position that it last recorded. */
#include "mock_internal.h"

enum { EVENTS_MAX = 1 << 16 };

/* The atomic fields let cuEventQuery run without the lock. */
typedef struct mock_event {
    _Atomic uintptr_t handle; /* 0 while the slot is free */
    _Atomic mock_position position;
    CUcontext context;
} mock_event;

static mock_event events[EVENTS_MAX];
static size_t slots_used, lowest_free_slot;
static uintptr_t generation; /* part of each handle, so that a stale handle is recognized */

static CUresult find_event(CUevent handle, mock_event **found)
{
    *found = &events[(uintptr_t)handle % EVENTS_MAX];
    if (handle && (*found)->handle == (uintptr_t)handle) return CUDA_SUCCESS;
    return mock_violation(CUDA_ERROR_INVALID_HANDLE, "the event does not exist");
}

static CUresult find_position(CUevent handle, mock_position *position)
{
    mock_event *event;
    MOCK_TRY(find_event(handle, &event));
    *position = event->position;
    if (*position != MOCK_CAPTURED) return CUDA_SUCCESS;
    return mock_violation(CUDA_ERROR_CAPTURED_EVENT, "the event was recorded in a capture");
}

static CUresult create_event(CUevent *handle, unsigned flags)
{
    if (flags & ~(unsigned)(CU_EVENT_BLOCKING_SYNC | CU_EVENT_DISABLE_TIMING))
        return mock_violation(CUDA_ERROR_INVALID_VALUE, "unknown flags");
    size_t slot = lowest_free_slot;
    while (slot < slots_used && events[slot].handle)
        slot++;
    if (slot == EVENTS_MAX) return CUDA_ERROR_OUT_OF_MEMORY;
    if (slot == slots_used) slots_used++;
    lowest_free_slot = slot + 1;
    events[slot].context = mock_current_context();
    events[slot].position = 0;
    events[slot].handle = ++generation * EVENTS_MAX + slot;
    mock_counters.events++;
    *handle = (CUevent)events[slot].handle;
    return CUDA_SUCCESS;
}

static void free_slot(size_t slot)
{
    events[slot].handle = 0;
    if (slot < lowest_free_slot) lowest_free_slot = slot;
    mock_counters.events--;
}

void mock_destroy_events(CUcontext context)
{
    for (size_t slot = 0; slot < slots_used; slot++)
        if (events[slot].handle && events[slot].context == context) free_slot(slot);
}

static CUresult destroy_event(CUevent handle)
{
    mock_event *event;
    MOCK_TRY(find_event(handle, &event));
    free_slot((size_t)(event - events));
    return CUDA_SUCCESS;
}

static CUresult record_event(CUevent handle, CUstream stream)
{
    mock_event *event;
    mock_position position;
    MOCK_TRY(find_event(handle, &event));
    MOCK_TRY(mock_record(stream, event->context, &position));
    event->position = position;
    return CUDA_SUCCESS;
}

static CUresult wait_on_host(CUevent handle)
{
    mock_position position;
    MOCK_TRY(find_position(handle, &position));
    mock_wait(position);
    return CUDA_SUCCESS;
}

static CUresult wait_on_stream(CUstream stream, CUevent handle, unsigned flags)
{
    mock_job job = {.kind = MOCK_WAIT};
    if (flags) return mock_violation(CUDA_ERROR_INVALID_VALUE, "unknown flags");
    MOCK_TRY(find_position(handle, &job.until));
    return mock_submit(stream, job, false);
}

CUresult cuEventCreate(CUevent *phEvent, unsigned Flags)
{
    MOCK_LOCKED(create_event(phEvent, Flags));
}

CUresult cuEventDestroy(CUevent hEvent) { MOCK_LOCKED(destroy_event(hEvent)); }
CUresult cuEventSynchronize(CUevent hEvent) { MOCK_LOCKED(wait_on_host(hEvent)); }

CUresult cuEventRecord(CUevent hEvent, CUstream hStream)
{
    MOCK_LOCKED(record_event(hEvent, hStream));
}

CUresult cuStreamWaitEvent(CUstream hStream, CUevent hEvent, unsigned Flags)
{
    MOCK_LOCKED(wait_on_stream(hStream, hEvent, Flags));
}

CUresult cuEventQuery(CUevent hEvent)
{
    mock_position position;
    MOCK_TRY(mock_enter(__func__, false));
    MOCK_TRY(find_position(hEvent, &position));
    return mock_reached(position) ? CUDA_SUCCESS : CUDA_ERROR_NOT_READY;
}
