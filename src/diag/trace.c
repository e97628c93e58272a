/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/trace.h"

#include "base/wire.h"
#include "diag/trace_budget.h"
#include "os/os.h"

#include <stdio.h>

static void failed(hki_trace *t, int error)
{
    if (!t->error) t->error = error;
    hki_close(t->fd); /* half an event may be in it: nothing that follows could be read */
    t->fd = -1;
}

hki_trace *hki_trace_open(const char *folder, const hk_tool_trace *head)
{
    uint8_t packed[HKI_TRACE_HEAD];
    hki_trace *t = hki_alloc(sizeof *t);
    if (!t) return NULL;
    t->from_ns = t->last_ns = head->from_ns;
    t->rank = head->rank;
    t->fd = -1;
    snprintf(t->path, sizeof t->path, "%s/%016llx-rank%u.hktrace", folder,
             (unsigned long long)head->uid, head->rank);
    hki_trace_budget_open(folder, head->ranks);
    if ((t->stopped = hki_trace_budget_stop())) return t;
    t->fd = hki_file_create(t->path);
    if (t->fd >= 0 && !hki_trace_budget_take(t->path, 0, sizeof packed, t->rank)) {
        t->stopped = true;
        failed(t, 0); /* an empty file takes no room, and shows what has happened */
        return t;
    }
    hki_trace_pack_head(head, packed);
    const int error = t->fd < 0 ? t->fd : hki_file_write(t->fd, packed, sizeof packed);
    if (error) failed(t, error);
    return t;
}

static void write_events(hki_trace *t, uint8_t (*events)[HKI_TRACE_EVENT], size_t n)
{
    for (size_t i = 0; i < n; i++) {
        hki_trace_seal(events[i]);
        t->last_ns = hki_max(t->last_ns, hki_get64(events[i] + HKI_TRACE_END_NS_AT));
    }
    const int error = hki_file_write(t->fd, events, n * HKI_TRACE_EVENT);
    if (error)
        failed(t, error);
    else
        t->written += n;
}

/* The cause is an event, so that it is also in the file of a rank that is killed later. */
static void write_stop(hki_trace *t, const char *cause)
{
    uint8_t packed[HKI_TRACE_EVENT];
    hk_tool_event e = {.kind = HK_EVENT_COUNTER};
    e.begin_ns = e.started_ns = e.end_ns = t->last_ns;
    snprintf(e.name, sizeof e.name, "%s", cause);
    hki_trace_pack_event(&e, packed);
    write_events(t, &packed, 1);
    t->stopped = true;
}

void hki_trace_flush(hki_trace *t)
{
    const uint64_t before = t->written;
    size_t done = 0;
    for (; done < t->used && t->fd >= 0 && !t->stopped; done = t->written - before) {
        const size_t bytes = hki_trace_budget_take(t->path, t->written * HKI_TRACE_EVENT,
                                                   (t->used - done) * HKI_TRACE_EVENT, t->rank);
        if (!bytes) break;
        write_events(t, t->room + done, bytes / HKI_TRACE_EVENT);
    }
    t->dropped += t->used - done;
    t->used = 0;
    const char *cause = hki_trace_budget_stop();
    if (cause && t->fd >= 0 && !t->stopped && !t->ended) write_stop(t, cause);
}

void hki_trace_put(hki_trace *t, const hk_tool_event *e)
{
    HKI_ASSERT(t->used <= HKI_TRACE_ROOM && !t->ended);
    if (t->used == HKI_TRACE_ROOM) hki_trace_flush(t);
    hki_trace_pack_event(e, t->room[t->used++]);
}

void hki_trace_end(hki_trace *t, uint64_t to_ns)
{
    uint8_t end[HKI_TRACE_EVENT];
    HKI_ASSERT(!t->ended);
    hki_trace_flush(t);
    t->ended = true;
    if (t->fd < 0) return;
    if (t->stopped) to_ns = t->last_ns; /* rates and shares are those of the recorded time */
    hki_trace_pack_end(t->from_ns, to_ns, t->written, t->dropped, t->link_mb_per_s, end);
    const int error = hki_file_write(t->fd, end, sizeof end);
    if (error) failed(t, error);
}

void hki_trace_free(hki_trace *t)
{
    if (!t) return;
    hki_close(t->fd);
    hki_free(t);
}
