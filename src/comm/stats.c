/* SPDX-License-Identifier: Apache-2.0
 * Starts and ends the statistics and the trace of a communicator, and collects its counters. */
#include "comm/comm.h"

#include "diag/log.h"
#include "os/os.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

static hk_tool_trace trace_head(const hk_comm *comm)
{
    const hki_peer *me = comm->routes.peers[comm->routes.shape.rank];
    hk_tool_trace head = {.uid = comm->routes.shape.uid,
                          .rank = comm->routes.shape.rank,
                          .ranks = comm->routes.shape.ranks,
                          .from_ns = hki_now_ns(),
                          .clock = hki_machine_key(),
                          .owner = hki_process_key(),
                          .pid = me->pid};
    const hki_thread_group *w = comm->engine->thread_group;
    if (w) /* ranks that are threads */
        head.owner = hki_mix(head.owner, (uint64_t)(comm->engine->segment - w->segments) + 1);
    while (comm->routes.peers[head.host_id++]->host_key != me->host_key) {}
    snprintf(head.host, sizeof head.host, "%.47s", me->host);
    return head;
}

void hki_comm_stats_open(hk_comm *comm)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    const char *folder = hki_env_path("HOCKET_TRACE");
    if (comm->settings.unrecorded || (!folder && !comm->settings.stats)) return;
    const hk_tool_trace head = trace_head(comm);
    hki_stats *s = hki_stats_new(comm->settings.stats, folder, &head);
    if (!s || (folder && !s->trace))
        HKI_LOG(WARN, INIT, comm->routes.shape.rank,
                "out of memory: this communicator has no statistics and traces");
    comm->tasks.stats = s;
}

void hki_comm_stats(const hk_comm *comm, hk_stats_t *out)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    out->operations = comm->tasks.operations;
    out->operation_bytes = comm->tasks.operation_bytes;
    out->waits = comm->engine->waits;
    out->sleeps = comm->engine->sleeps;
    hki_routes_stats(&comm->routes, out);
    const hki_encoded *e = &comm->tasks.encoded;
    out->plain_bytes = e->plain_bytes;
    out->encoded_bytes = e->bytes;
    out->encoding_ns = e->ns;
    out->encoding_error = e->values > 0 ? sqrt(e->losses / e->values) : 0;
    if (!comm->tasks.stats || comm->tasks.stats->is_only_live) return;
    hki_stats_read(comm->tasks.stats, out);
    out->progress_cpu_ns = hki_progress_cpu_ns(comm->engine) +
                           hki_workers_cpu_ns(&comm->engine->workers);
}

static void warn_of_losses(const hk_comm *comm, const hki_trace *t)
{
    if (!t || !(t->error || (t->dropped && !t->stopped))) return; /* a stop has been logged */
    HKI_LOG(WARN, COLL, comm->routes.shape.rank, "trace %s: %llu events lost%s%s", t->path,
            (unsigned long long)t->dropped, t->error ? ": " : "",
            t->error ? strerror(-t->error) : "");
}

/* The probe runs after the trace has begun. HOCKET_PACE limits each rank of the host. */
static uint32_t link_mb_per_s(const hk_comm *comm)
{
    const uint32_t probed = comm->routes.peers[comm->routes.shape.rank]->link;
    const uint64_t paced = hki_min(comm->settings.pace / 1000000, UINT32_MAX);
    return probed ? probed : (uint32_t)hki_min(paced * comm->tasks.local_ranks, UINT32_MAX);
}

const char *hki_comm_site_counter(const hk_comm *comm)
{
    if (comm->layout->declares_sites) return HK_COUNTER_DECLARED_SITE;
    return comm->layout->sites ? HK_COUNTER_DETECTED_SITE : NULL;
}

static void join_live_trace(hk_comm *comm)
{
    hki_tasks *tasks = &comm->tasks;
    const hk_tool_trace head = trace_head(comm);
    if (!tasks->stats && !tasks->record.live_stats &&
        (tasks->record.live_stats = hki_stats_new(false, NULL, &head)))
        tasks->record.live_stats->is_only_live = true;
    hki_stats *s = tasks->stats ? tasks->stats : tasks->record.live_stats;
    const int index = s ? hki_live_trace_add_comm(&comm->engine->recorder.live, &head) : -1;
    if (index < 0) return;
    s->before_live = (hk_stats_t){0};
    hki_routes_stats(&comm->routes, &s->before_live);
    hki_stats_set_live(s, &comm->engine->recorder.live, index);
    __atomic_store_n(&tasks->stats, s, __ATOMIC_RELEASE);
}

static void put_live(const hki_stats *s, uint32_t kind, const char *name, uint64_t value)
{
    hk_tool_event e = {.kind = kind, .bytes = value};
    e.begin_ns = e.started_ns = e.end_ns = hki_now_ns();
    if (!name) return;
    snprintf(e.name, sizeof e.name, "%s", name);
    hki_live_trace_put(s->live, s->live_comm, &e);
}

static void leave_live_trace(hk_comm *comm)
{
    hki_stats *s = comm->tasks.stats;
    hk_stats_t now = {0};
    if (!s || !s->live) return;
    hki_routes_stats(&comm->routes, &now);
    for (size_t i = 0; i < HKI_COUNT(now.links); i++)
        put_live(s, HK_EVENT_SENT, now.links[i].transport,
                 now.links[i].bytes_sent - s->before_live.links[i].bytes_sent);
    put_live(s, HK_EVENT_COUNTER, HK_COUNTER_SAVED_BYTES,
             now.saved_bytes - s->before_live.saved_bytes);
    put_live(s, HK_EVENT_COUNTER, hki_comm_site_counter(comm),
             comm->routes.peers[comm->routes.shape.rank]->site);
    hki_live_data *data = s->live->file->at;
    data->link_mb_per_s = (uint32_t)hki_max(data->link_mb_per_s, link_mb_per_s(comm));
    hki_stats_set_live(s, NULL, 0);
    if (s->is_only_live) __atomic_store_n(&comm->tasks.stats, NULL, __ATOMIC_RELEASE);
}

void hki_comm_set_live_trace(hki_poller *poller, bool on)
{
    hk_comm *comm = hki_comm_of(poller);
    if (!on)
        leave_live_trace(comm);
    else if (!comm->settings.unrecorded)
        join_live_trace(comm);
}

void hki_comm_stats_close(hk_comm *comm)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&comm->engine->lock));
    leave_live_trace(comm);
    hki_free(comm->tasks.record.live_stats);
    comm->tasks.record.live_stats = NULL;
    hki_stats *s = comm->tasks.stats;
    hk_stats_t total = {.size = sizeof total};
    char who[160];
    if (!s) return;
    hki_routes_stats(&comm->routes, &total);
    if (s->trace) s->trace->link_mb_per_s = link_mb_per_s(comm);
    hki_stats_end(s, &total);
    warn_of_losses(comm, s->trace);
    total = (hk_stats_t){.size = sizeof total};
    hki_comm_stats(comm, &total);
    hki_rank_text(&comm->routes, comm->routes.shape.rank, who, sizeof who);
    if (s->table) hki_stats_print(s, &total, who, comm->routes.shape.ranks);
    comm->tasks.stats = NULL;
    hki_stats_free(s);
}
