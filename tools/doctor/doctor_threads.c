/* SPDX-License-Identifier: Apache-2.0
 * Measures how busy the library's threads are during large collectives. */
#include "doctor.h"

#include "comm/comm.h"

#include <semaphore.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum {
    BYTES = 16 << 20,
    CALLS = 6,
    SLOW_MB_PER_S = 200 /* any core fills such a link, and the calls would take long */
};

static void post(void *semaphore, hk_status status) { sem_post(semaphore); }

/* A waiting caller would spin, so this one sleeps and leaves the work to the library's threads. */
static bool reduce_in_background(hk_comm *comm, void *data, int calls)
{
    sem_t done;
    hk_request *request;
    hk_options options = HK_OPTIONS_INIT;
    options.wire = "off";
    options.done = post;
    options.done_arg = &done;
    sem_init(&done, 0, 0);
    for (; calls; calls--) {
        if (hk_all_reduce(data, data, BYTES / 4, HK_U32, HK_SUM, comm, &options, &request)) break;
        sem_wait(&done);
        if (hk_wait(&request)) break;
    }
    sem_destroy(&done);
    return !calls;
}

static uint64_t sent_bytes(hk_comm *comm)
{
    hk_stats_t stats = {.size = sizeof stats};
    hk_stats(comm, &stats);
    return stats.links[1].bytes_sent;
}

static doctor_thread_load measure(hk_comm *comm, void *data)
{
    doctor_thread_load load = {0};
    const bool is_warm = reduce_in_background(comm, memset(data, 1, BYTES), 2);
    const uint64_t before = sent_bytes(comm), begin_ns = hki_now_ns();
    const clock_t cpu_before = clock();
    if (!is_warm || !reduce_in_background(comm, data, CALLS)) return load;
    const double seconds = (double)(hki_now_ns() - begin_ns) / 1e9,
                 busy = (double)(clock() - cpu_before) / CLOCKS_PER_SEC / seconds;
    const hki_peer *self = comm->routes.peers[comm->routes.shape.rank];
    load.threads = comm->tasks.cache.split_bytes[0] ? self->threads.count : 1;
    load.cpus = self->cpus;
    const uint32_t usable = (uint32_t)hki_min(load.cpus, load.threads);
    load.busy_percent = busy >= usable ? 100 : (uint32_t)(100 * busy / usable);
    load.mb_per_s = (uint32_t)((double)(sent_bytes(comm) - before) / seconds / 1e6);
    return load;
}

/* Returns the load of each rank, which the caller frees. It is zero if a rank is lost. */
static doctor_thread_load *measure_all(doctor_job *job, hk_comm *comm)
{
    void *data = tool_alloc(BYTES);
    doctor_thread_load own = measure(comm, data), *all = tool_alloc(job->self.ranks * sizeof own);
    if (!doctor_all_gather(job, &own, all, sizeof own))
        memset(all, 0, job->self.ranks * sizeof own);
    free(data);
    return all;
}

uint32_t doctor_measure_busiest(doctor_job *job, hk_comm *comm)
{
    doctor_thread_load *all = measure_all(job, comm);
    const uint32_t rate = all[job->busiest.rank].mb_per_s;
    free(all);
    return rate;
}

void doctor_measure_threads(doctor_job *job, hk_comm *comm)
{
    if (doctor_slowest_mb_per_s(job) < SLOW_MB_PER_S ||
        job->round_trip_us >= DOCTOR_LONG_ROUND_TRIP_US)
        return;
    for (uint32_t s = 0; s < job->nsites; s++)
        if (job->sites[s].mb_per_s < SLOW_MB_PER_S) return;
    doctor_thread_load *all = measure_all(job, comm);
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        all[r].rank = r;
        if (all[r].busy_percent > job->busiest.busy_percent) job->busiest = all[r];
    }
    free(all);
}
