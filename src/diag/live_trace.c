/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/live_trace.h"

#include "base/wire.h"
#include "os/lock.h"
#include "os/os.h"

#include <inttypes.h>

#define KEPT_NS 120000000000ULL
#define LAST_EVENTS (4 * HK_FLIGHT_COMMS) /* room for the counters at the end */
#define COMM_AT (HKI_TRACE_EVENT - 4)

static hki_lock lock; /* guards all events; no other lock is taken under it */
static hki_live_trace *of_process;

void hki_live_trace_after_fork(void)
{
    lock = (hki_lock){0};
    of_process = NULL;
}

void hki_live_trace_begin(hki_live_trace *t, uint64_t token, uint64_t request)
{
    char name[32];
    snprintf(name, sizeof name, "%016" PRIx64 HKI_LIVE_TRACE, token);
    hki_flight_file_close(t->file);
    t->file = NULL;
    t->due_ns = UINT64_MAX;
    if (request == t->request) return;
    t->request = request;
    if (!(t->file = hki_flight_file_create(name, sizeof(hki_live_data), NULL, &(bool){0}))) return;
    ((hki_live_data *)t->file->at)->request = request;
    hki_lock_take(&lock);
    t->from_ns = hki_now_ns();
    t->due_ns = t->from_ns + hki_min((uint32_t)request, HKI_LIVE_MAX_MS) * 1000000;
    t->is_on = true;
    of_process = t;
    hki_lock_give(&lock);
}

void hki_live_trace_end(hki_live_trace *t)
{
    hki_live_data *data = t->file->at;
    hki_lock_take(&lock);
    t->is_on = false;
    if (of_process == t) of_process = NULL;
    __atomic_store_n(&data->to_ns, hki_now_ns(), __ATOMIC_RELEASE);
    t->due_ns = data->to_ns + KEPT_NS;
    hki_lock_give(&lock);
}

int hki_live_trace_add_comm(hki_live_trace *t, const hk_tool_trace *head)
{
    hki_live_data *data = t->file->at;
    if (data->ncomms >= HK_FLIGHT_COMMS) return -1;
    hki_trace_pack_head(head, data->heads[data->ncomms]);
    return (int)data->ncomms++;
}

void hki_live_trace_put(hki_live_trace *t, int comm, const hk_tool_event *e)
{
    hki_lock_take(&lock);
    if (!t) t = of_process;
    hki_live_data *data = t && t->is_on && e->begin_ns >= t->from_ns ? t->file->at : NULL;
    if (data && data->nevents < HKI_LIVE_EVENTS) {
        hki_trace_pack_event(e, data->events[data->nevents]);
        hki_put32(data->events[data->nevents] + COMM_AT, (uint32_t)comm);
        if (++data->nevents == HKI_LIVE_EVENTS - LAST_EVENTS) t->due_ns = 0;
    }
    hki_lock_give(&lock);
}

/* A full table ignores new lines. One that takes much of the time is among the first. */
void hki_live_trace_sample(hki_live_trace *t, const char *activity, const char *line)
{
    hki_live_data *data = t->file->at;
    hki_live_place place = {0}, *p = data->places;
    hki_put_text((uint8_t *)place.activity, activity, sizeof place.activity);
    hki_put_text((uint8_t *)place.line, line, sizeof place.line);
    data->samples++;
    while (p->samples && (strcmp(p->line, place.line) || strcmp(p->activity, place.activity)))
        if (++p == data->places + HKI_LIVE_PLACES) return;
    place.samples = p->samples + 1;
    *p = place;
}

void hki_live_trace_read(const hki_live_trace *t, uint64_t offset, size_t bytes,
                         void (*write)(void *arg, const void *bytes, size_t n), void *arg)
{
    const hki_live_data *data = t->file->at;
    hki_lock_take(&lock);
    const size_t used = offsetof(hki_live_data, events) + data->nevents * sizeof *data->events;
    if (offset < used) write(arg, (const uint8_t *)data + offset, hki_min(bytes, used - offset));
    hki_lock_give(&lock);
}

bool hki_live_data_check(hki_live_data *data, size_t len)
{
    if (len < offsetof(hki_live_data, events) || data->ncomms > HK_FLIGHT_COMMS) return false;
    const size_t n = (hki_min(len, sizeof *data) - offsetof(hki_live_data, events)) /
                     HKI_TRACE_EVENT;
    if (data->nevents > n) data->to_ns = 0;
    data->nevents = (uint32_t)hki_min(data->nevents, n);
    for (hki_live_place *p = data->places; p < data->places + HKI_LIVE_PLACES; p++) {
        HKI_SANITIZE(p->activity);
        HKI_SANITIZE(p->line);
    }
    return true;
}

size_t hki_live_data_extract(const hki_live_data *data, uint32_t comm, uint8_t *out)
{
    hk_tool_trace head;
    uint8_t *at = mempcpy(out, data->heads[comm], HKI_TRACE_HEAD);
    uint64_t n = 0;
    hki_trace_read(out, HKI_TRACE_HEAD, true, &head, (char[HK_TOOL_TEXT]){0});
    for (uint32_t i = 0; i < data->nevents; i++) {
        if (hki_get32(data->events[i] + COMM_AT) != comm) continue;
        hki_trace_seal(memcpy(at, data->events[i], HKI_TRACE_EVENT));
        at += HKI_TRACE_EVENT;
        n++;
    }
    if (!data->to_ns) return (size_t)(at - out);
    hki_trace_pack_end(head.from_ns, data->to_ns, n, 0, data->link_mb_per_s, at);
    return (size_t)(at - out) + HKI_TRACE_EVENT;
}
