/* SPDX-License-Identifier: Apache-2.0
 * Trace files: any bytes are refused with a reason, or every event that was counted can be had and
 * lies in its ranges. Each input is tried as it is, and with all checksums put right, which chance
 * would not find. */
#include "base/wire.h"
#include "diag/live_trace.h"
#include "plan/call.h"
#include "target.h"

static void events(const uint8_t *file, size_t size, const hk_tool_trace *t)
{
    hk_tool_event e;
    MUST(t->events <= size / HKI_TRACE_EVENT && t->ranks && t->rank < t->ranks);
    MUST(memchr(t->host, 0, sizeof t->host) && t->host_id <= t->ranks);
    for (size_t i = 0; i < t->events; i++) {
        uint8_t again[HKI_TRACE_EVENT];
        MUST(hki_trace_event(file, size, i, &e));
        MUST(e.begin_ns <= e.started_ns && e.started_ns <= e.end_ns && e.op < HKI_OPS &&
             e.dtype < HK_DTYPES);
        MUST(e.kind >= HK_EVENT_OPERATION && e.kind <= HK_EVENT_COUNTER &&
             memchr(e.name, 0, sizeof e.name));
        hki_trace_pack_event(&e, again);
        hki_trace_seal(again);
    }
    MUST(!hki_trace_event(file, size, SIZE_MAX / HKI_TRACE_EVENT, &e));
}

static void try(const uint8_t *file, size_t size)
{
    for (int partial = 0; partial < 2; partial++) {
        hk_tool_trace t;
        char error[HK_TOOL_TEXT] = "";
        if (hki_trace_read(file, size, partial != 0, &t, error))
            events(file, size, &t);
        else
            MUST(*error && memchr(error, 0, sizeof error));
    }
}

/* The input is the counters, a line, the first head and the events of a live trace. */
static void try_live(const uint8_t *data, size_t size)
{
    static hki_live_data live;
    static uint8_t file[sizeof live];
    const size_t start = offsetof(hki_live_data, events), n = hki_min(size, 1 << 16);
    memset(&live, 0, start);
    memcpy(&live, data, hki_min(n, offsetof(hki_live_data, places[1])));
    memcpy(live.heads, data, hki_min(n, HKI_TRACE_HEAD));
    memcpy(live.events, data, n);
    if (n % 2) live.ncomms %= 4;
    if (!hki_live_data_check(&live, start + n)) return;
    MUST(memchr(live.places->line, 0, sizeof live.places->line));
    for (uint32_t comm = 0; comm < live.ncomms; comm++)
        try(file, hki_live_data_extract(&live, comm, file));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size) try_live(data, size);
    try(data, size);
    if (size < HKI_TRACE_HEAD) return 0;
    uint8_t *copy = malloc(size);
    MUST(copy != NULL);
    memcpy(copy, data, size);
    hki_put32(copy + 124, (uint32_t)hki_hash_bytes(HKI_TRACE_EVENT, copy, 124));
    for (size_t at = HKI_TRACE_HEAD; at + HKI_TRACE_EVENT <= size; at += HKI_TRACE_EVENT)
        hki_trace_seal(copy + at);
    try(copy, size);
    free(copy);
    return 0;
}
