/* SPDX-License-Identifier: Apache-2.0
 * The public functions that measure: statistics, and spans of a trace. */
#include "comm/comm.h"

HK_API hk_status hk_stats(hk_comm *comm, hk_stats_t *out)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!out || out->size < sizeof(size_t))
        return hki_error(comm, HK_INVALID, "hk_stats: set stats.size to sizeof(hk_stats_t) first");
    hk_stats_t s = {.size = hki_min(sizeof s, out->size)};
    hki_lock_take(&comm->engine->lock);
    hki_comm_stats(comm, &s);
    hki_lock_give(&comm->engine->lock);
    memcpy(out, &s, s.size);
    return HK_OK;
}

HK_API hk_status hk_span_begin(hk_comm *comm, const char *name)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    if (!name) return hki_error(comm, HK_INVALID, "hk_span_begin: name is NULL");
    hki_stats *stats = HKI_STATS(comm->tasks.stats);
    if (stats && !hki_stats_span_begin(stats, name))
        return hki_error(comm, HK_NO_MEMORY, "hk_span_begin: %d spans are open already: end them",
                         HKI_SPANS_OPEN);
    if (hki_probes_enabled())
        hki_probe_span_begin(comm->routes.shape.uid, comm->routes.shape.rank, name);
    return HK_OK;
}

HK_API hk_status hk_span_end(hk_comm *comm)
{
    const hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_stats *stats = HKI_STATS(comm->tasks.stats);
    if (stats && !hki_stats_span_end(stats))
        return hki_error(comm, HK_INVALID, "hk_span_end without hk_span_begin in this thread");
    if (hki_probes_enabled()) hki_probe_span_end(comm->routes.shape.uid, comm->routes.shape.rank);
    return HK_OK;
}
