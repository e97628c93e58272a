/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/threads.h"

#include "diag/log.h"
#include "os/os.h"

/* The links that any core fills: a third of the rate of a 2 GHz Skylake core. On faster ones,
 * workers wake only if there is work. A probe runs on one core, so it cannot tell more. */
#define FILLED_MB_PER_S 400
#define FILLED_ENCODED_MB_PER_S 150 /* with a codec or encryption */
#define VOTE_NS 50000 /* the latency up to which a vote is short beside HOCKET_THREAD_BYTES */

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

void hki_threads_apply(hk_comm *comm)
{
    hki_shape *shape = &comm->routes.shape;
    const hki_layout *l = comm->layout;
    uint64_t bytes = UINT64_MAX;
    bool is_auto = true;
    for (uint32_t r = 0; r < shape->ranks; r++) {
        const hki_threads *of = &comm->routes.peers[r]->threads;
        if (of->count < 2) continue;
        bytes = hki_min(bytes, 1ULL << of->bytes_log2);
        is_auto &= of->is_auto;
    }
    const hki_transport *t = hki_transport_of(HKI_BETWEEN_HOSTS, comm->settings.transport);
    shape->has_workers = bytes != UINT64_MAX && shape->ranks > 1 &&
                         (l->hosts == 1 || t->has_worker_channels);
    if (!shape->has_workers) return;
    bytes *= 1 + shape->latency_ns / VOTE_NS;
    const uint32_t rate = is_auto && l->slowest_rate ? l->slowest_rate : UINT32_MAX;
    size_t *split_bytes = comm->tasks.cache.split_bytes;
    split_bytes[1] = rate > FILLED_ENCODED_MB_PER_S ? bytes : 0;
    split_bytes[0] = rate > FILLED_MB_PER_S || comm->settings.security == HKI_PRIVATE
                         ? split_bytes[1]
                         : 0;
    if (!split_bytes[0] && shape->rank == 0)
        HKI_LOG(INFO, TUNING, 0, "HOCKET_THREADS=auto: one thread fills a link of %u MB/s", rate);
}
