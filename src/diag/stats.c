/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/stats.h"

#include "base/escape.h"
#include "os/os.h"

#include <stdio.h>
#include <string.h>

/* The communicator whose call this thread is in. */
static _Thread_local hki_stats *inside;

/* The lock is held. */
static void tell(hki_stats *s, const hk_tool_event *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&s->lock));
    if (s->trace) hki_trace_put(s->trace, e);
    if (s->live) hki_live_trace_put(s->live, s->live_comm, e);
}

static hk_tool_event event_of(uint32_t kind, uint32_t thread, uint64_t begin_ns, uint64_t end_ns)
{
    return (hk_tool_event){.kind = kind,
                           .thread = thread,
                           .begin_ns = begin_ns,
                           .started_ns = begin_ns,
                           .end_ns = end_ns};
}

/* Traces a value at one moment. The lock is held. */
static void tell_value(hki_stats *s, uint32_t kind, const char *name, uint64_t seq, uint64_t value,
                       uint64_t now_ns)
{
    hk_tool_event e = event_of(kind, 0, now_ns, now_ns);
    e.seq = seq;
    e.bytes = value;
    snprintf(e.name, sizeof e.name, "%s", name);
    tell(s, &e);
}

hki_stats *hki_stats_new(bool table, const char *folder, const hk_tool_trace *head)
{
    hki_stats *s = hki_alloc(sizeof *s);
    if (!s) return NULL;
    if (folder) s->trace = hki_trace_open(folder, head);
    s->table = table;
    if (table) s->interfaces = hki_interfaces(s->before, HKI_INTERFACES);
    s->from_ns = head->from_ns;
    if (s->trace) hki_stats_flush_periodically(s, true);
    return s;
}

void hki_stats_free(hki_stats *s)
{
    if (s->trace) hki_stats_flush_periodically(s, false);
    hki_trace_free(s->trace);
    hki_free(s);
}

void hki_stats_set_live(hki_stats *s, hki_live_trace *live, int comm)
{
    hki_lock_take(&s->lock);
    s->live = live;
    s->live_comm = comm;
    if (s->is_only_live) s->open = 0;
    hki_lock_give(&s->lock);
}

/* ---- Operations */

static void count(hki_tally *a, const hk_tool_event *e, bool timed, uint64_t last)
{
    HKI_ASSERT(e->begin_ns <= e->end_ns && (!timed || e->begin_ns <= last));
    const uint64_t took = e->end_ns - e->begin_ns;
    a->bytes += e->bytes;
    a->ns += took;
    hki_histogram_add(&a->durations, took);
    if (!timed) return;
    const uint64_t late = last < e->end_ns
                              ? last - e->begin_ns
                              : 0; /* done before the last came: it did not wait for that one */
    a->skew_ns += late;
    a->transfer_ns += took - late;
    hki_histogram_add(&a->late, late);
    hki_histogram_add(&a->transfers, took - late);
}

void hki_stats_operation(hki_stats *s, const hk_tool_event *e, bool timed, uint64_t last_entry_ns)
{
    HKI_ASSERT(e->op < HKI_OPS);
    hki_lock_take(&s->lock);
    if (!e->status) count(&s->tally[e->op], e, timed, last_entry_ns);
    tell(s, e);
    hki_lock_give(&s->lock);
}

void hki_stats_counter(hki_stats *s, const char *name, uint64_t value)
{
    const uint64_t now = hki_now_ns();
    hki_lock_take(&s->lock);
    tell_value(s, HK_EVENT_COUNTER, name, 0, value, now);
    hki_lock_give(&s->lock);
}

/* ---- Calls and waits */

uint64_t hki_stats_entered(hki_stats *s)
{
    inside = s;
    return hki_now_ns();
}

void hki_stats_left(hki_stats *s, uint64_t since_ns, const char *what, uint64_t seq, bool blocks)
{
    const uint64_t now = hki_now_ns();
    hk_tool_event e = event_of(blocks ? HK_EVENT_CALL : HK_EVENT_ISSUE, hki_thread_id(), since_ns,
                               now);
    e.seq = seq;
    inside = NULL;
    if (!s) return;
    if (s->trace || s->live) snprintf(e.name, sizeof e.name, "%s", what);
    hki_lock_take(&s->lock);
    s->calls++;
    s->in_calls_ns += now - since_ns;
    tell(s, &e);
    hki_lock_give(&s->lock);
}

hki_stats_wait hki_stats_wait_begin(void)
{
    if (!inside) return (hki_stats_wait){0, 0};
    return (hki_stats_wait){hki_now_ns(), hki_thread_cpu_ns()};
}

void hki_stats_wait_end(hki_stats_wait w)
{
    hki_stats *s = inside;
    if (!s || !w.since_ns) return;
    const uint64_t now = hki_now_ns(), cpu = hki_thread_cpu_ns() - w.cpu_ns;
    const hk_tool_event e = event_of(HK_EVENT_WAIT, hki_thread_id(), w.since_ns, now);
    hki_lock_take(&s->lock);
    s->waited_ns += now - w.since_ns;
    s->wait_cpu_ns += cpu;
    tell(s, &e);
    hki_lock_give(&s->lock);
}

/* ---- Spans */

/* The innermost open one of that thread, or NULL. */
static hki_open_span *innermost(hki_stats *s, uint32_t thread)
{
    for (uint32_t i = s->open; i > 0; i--)
        if (s->spans[i - 1].thread == thread) return &s->spans[i - 1];
    return NULL;
}

bool hki_stats_span_begin(hki_stats *s, const char *name)
{
    hki_lock_take(&s->lock);
    const bool room = s->open < HKI_SPANS_OPEN;
    if (room) {
        hki_open_span *o = &s->spans[s->open++];
        *o = (hki_open_span){.thread = hki_thread_id(), .since_ns = hki_now_ns()};
        memcpy(o->name, name, hki_utf8_prefix(name, sizeof o->name - 1));
    } else {
        s->no_room++;
    }
    hki_lock_give(&s->lock);
    return room || s->is_only_live;
}

/* The lock is held. */
static void end_span(hki_stats *s, hki_open_span *o, uint64_t now_ns)
{
    hk_tool_event e = event_of(HK_EVENT_SPAN, o->thread, o->since_ns, now_ns);
    const uint32_t thread = o->thread, at = (uint32_t)(o - s->spans);
    HKI_ASSERT(at < s->open);
    memcpy(e.name, o->name, sizeof o->name);
    memmove(o, o + 1, (--s->open - at) * sizeof *o);
    if (!innermost(s, thread)) s->span_ns += now_ns - e.begin_ns;
    tell(s, &e);
}

bool hki_stats_span_end(hki_stats *s)
{
    hki_lock_take(&s->lock);
    hki_open_span *o = innermost(s, hki_thread_id());
    if (o) end_span(s, o, hki_now_ns());
    hki_lock_give(&s->lock);
    return o || s->is_only_live;
}

/* ---- The end */

void hki_stats_read(hki_stats *s, hk_stats_t *out)
{
    hki_lock_take(&s->lock);
    out->elapsed_ns = hki_now_ns() - s->from_ns;
    out->span_ns = s->span_ns;
    out->calls = s->calls;
    out->in_calls_ns = s->in_calls_ns;
    out->waited_ns = s->waited_ns;
    out->cpu_ns = s->wait_cpu_ns + (s->in_calls_ns > s->waited_ns
                                        ? s->in_calls_ns - s->waited_ns
                                        : 0); /* a call that does not wait runs */
    for (unsigned op = 0; op < HKI_OPS; op++) {
        const hki_tally *a = &s->tally[op];
        out->operation_ns += a->ns;
        out->timed += a->late.n;
        out->skew_ns += a->skew_ns;
        out->transfer_ns += a->transfer_ns;
    }
    if (s->trace) out->trace_events = s->trace->written + s->trace->used;
    out->trace_dropped = s->no_room + (s->trace ? s->trace->dropped : 0);
    hki_lock_give(&s->lock);
}

void hki_stats_end(hki_stats *s, const hk_stats_t *links)
{
    const uint64_t now = hki_now_ns();
    hki_lock_take(&s->lock);
    while (s->open)
        end_span(s, &s->spans[s->open - 1], now);
    if (s->trace) {
        for (const hk_link_stats *l = links->links; l < links->links + HKI_COUNT(links->links); l++)
            if (l->messages_sent)
                tell_value(s, HK_EVENT_SENT, l->transport, l->messages_sent, l->bytes_sent, now);
        if (links->saved_bytes)
            tell_value(s, HK_EVENT_COUNTER, HK_COUNTER_SAVED_BYTES, 0, links->saved_bytes, now);
        s->trace->dropped += s->no_room;
        s->no_room = 0;
        hki_trace_end(s->trace, now);
    }
    hki_lock_give(&s->lock);
}
