/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/threads.h"

#include "diag/log.h"
#include "os/os.h"

/* The links that any core fills: a third of the rate of a 2 GHz Skylake core. On faster ones,
 * workers wake only if there is work. A probe runs on one core, so it cannot tell more. */
#define FILLED_MB_PER_S 400
#define FILLED_ENCODED_MB_PER_S 150 /* with a codec or encryption */
/* The latency that is short beside a call of HOCKET_THREAD_BYTES. A split call does not send ahead,
 * and without worker channels each of its parts waits for the link. */
#define SHORT_NS 50000

/* Counts the entries of a comma-separated list that equal a later one. */
static uint32_t count_repeats(const char *list)
{
    uint32_t repeats = 0;
    for (const char *end = strchr(list, ','); end; list = end + 1, end = strchr(list, ',')) {
        const size_t n = (size_t)(end - list);
        const char *later = end;
        while (later && (strcspn(later + 1, ",") != n || strncmp(later + 1, list, n) != 0))
            later = strchr(later + 1, ',');
        repeats += n && later;
    }
    return repeats;
}

bool hki_threads_read(hki_threads *out, char error[160])
{
    uint64_t count, bytes;
    if (!hki_env_value("HOCKET_THREADS", NULL, &count, error) ||
        !hki_env_value("HOCKET_THREAD_BYTES", NULL, &bytes, error))
        return false;
    const char *names = hki_env("HOCKET_SOCKET_IFNAME");
    out->is_auto = !count;
    if (!count && names && *names != '^') count = 2ULL * count_repeats(names + (*names == '='));
    out->count = (uint8_t)hki_min(count, HKI_MAX_THREADS);
    out->bytes_log2 = (uint8_t)(63 - __builtin_clzll(bytes));
    return true;
}

void hki_threads_apply(hk_comm *comm, uint32_t auto_streams)
{
    hki_shape *shape = &comm->routes.shape;
    const hki_layout *l = comm->layout;
    uint64_t bytes = UINT64_MAX;
    size_t threads = 1, streams = 1;
    bool is_auto = true;
    for (uint32_t r = 0; r < shape->ranks; r++) {
        const hki_threads *of = &comm->routes.peers[r]->threads;
        streams = hki_max(streams, of->sockets ? of->sockets : auto_streams);
        if (of->count < 2) continue;
        threads = hki_max(threads, of->count);
        bytes = hki_min(bytes, 1ULL << of->bytes_log2);
        is_auto &= of->is_auto;
    }
    const hki_transport *t = hki_transport_of(HKI_BETWEEN_HOSTS, comm->settings.transport);
    shape->has_workers = bytes != UINT64_MAX && shape->ranks > 1 &&
                         (l->hosts == 1 || t->has_worker_channels);
    if (!shape->has_workers) return;
    /* A worker channel has one TCP stream, so a link that needs more streams gets more parts.
     * Shared memory buffers little, so each thread gets a second part for when its peer is late. */
    const size_t parts = l->hosts > 1 ? hki_max(threads, streams) : 2 * threads;
    comm->tasks.cache.split_parts = (uint32_t)hki_min(parts, HKI_MAX_THREADS);
    comm->tasks.cache.split_streams = l->hosts > 1 ? (uint32_t)streams : 1;
    bytes *= 1 + shape->latency_ns / SHORT_NS;
    const uint32_t rate = is_auto && l->slowest_rate ? l->slowest_rate : UINT32_MAX;
    const hki_job *job = comm->peer_block->job;
    size_t *split_bytes = comm->tasks.cache.split_bytes;
    split_bytes[1] = rate > FILLED_ENCODED_MB_PER_S ? bytes : 0;
    split_bytes[0] = rate > FILLED_MB_PER_S || (job && job->cipher) ? split_bytes[1] : 0;
    if (!split_bytes[0] && shape->rank == 0)
        HKI_LOG(INFO, TUNING, 0, "HOCKET_THREADS=auto: one thread fills a link of %u MB/s", rate);
}
