/* SPDX-License-Identifier: Apache-2.0
 * Lets a framework's binding trace the phases and counters of its training steps. */
#include "diag/stats.h"
#include "os/topology.h"

#include <hocket/unstable/call_site.h>

#include <sys/resource.h>

static hk_tool_event event_now(uint32_t kind, const char *name)
{
    hk_tool_event e = {.kind = kind, .thread = hki_thread_id()};
    e.begin_ns = e.started_ns = e.end_ns = hki_now_ns();
    memcpy(e.name, name, strnlen(name, HKI_TRACE_NAME - 1));
    return e;
}

HK_API void hk_tool_trace_counter(const char *name, uint64_t value)
{
    hk_tool_event e = event_now(HK_EVENT_COUNTER, name);
    e.bytes = hki_min(value, (UINT64_C(1) << HKI_TRACE_BITS) - 1);
    hki_stats_process_event(&e);
}

static void trace_resources(void)
{
    hki_cpu_set allowed;
    hki_cpu_set_allowed(&allowed);
    hk_tool_trace_counter("cpus", hki_cpus());
    hk_tool_trace_counter("cores", hki_topology_cores(&allowed));
    hk_tool_trace_counter("cpu set", (uint32_t)hki_hash_bytes(0, &allowed, sizeof allowed));
    hk_tool_trace_counter("available bytes", hki_available_bytes());
}

HK_API void hk_tool_trace_phase(const char *name)
{
    static _Thread_local hk_tool_event open; /* with the thread's totals at its start */
    if (!name) {
        open.kind = 0;
        return;
    }
    hk_tool_event next = event_now(HK_EVENT_PHASE, name);
    struct rusage usage = {0};
    next.started_ns = hki_thread_cpu_ns();
    getrusage(RUSAGE_THREAD, &usage);
    next.seq = (uint64_t)usage.ru_minflt;
    next.bytes = (uint64_t)(usage.ru_stime.tv_sec * 1000000 + usage.ru_stime.tv_usec) * 1000;
    if (open.kind) {
        open.end_ns = next.begin_ns;
        open.started_ns = hki_min(open.begin_ns + next.started_ns - open.started_ns, open.end_ns);
        open.seq = next.seq - open.seq;
        open.bytes = next.bytes - open.bytes;
        hki_stats_process_event(&open);
    } else {
        trace_resources();
    }
    open = next;
}
