/* SPDX-License-Identifier: Apache-2.0 */
#include "engine/engine.h"

#include "diag/log.h"
#include "diag/probes.h"
#include "engine/process.h"
#include "os/exit.h"
#include "os/os.h"
#include "os/pool.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static pthread_once_t once = PTHREAD_ONCE_INIT;

static uint64_t linger_us(const hki_engine *e)
{
    uint64_t most = 0;
    for (hki_poller *p = e->pollers; p; p = p->next)
        if (p->ops->linger_us) most = hki_max(most, p->ops->linger_us(p));
    return most;
}

typedef struct lingering {
    const hki_engine *engine;
    uint64_t begin_us;
} lingering;

static bool has_lingered(void *arg)
{
    const lingering *l = arg;
    return hki_now_us() - l->begin_us >= linger_us(l->engine);
}

/* Linux drops an orphaned socket after a few minutes, with its data. A process that fails in the
 * middle of an operation has not finished its work, and does not wait. */
static void linger(hki_engine *e, uint8_t code)
{
    const bool is_busy = e->unfinished || e->waiting_callers;
    if ((code && is_busy) || e->calling || !linger_us(e)) return;
    hki_engine_wait(e, has_lingered, &(lingering){e, hki_now_us()}, UINT64_MAX);
}

/* A program that ends without hk_comm_destroy has not died: who does not need it goes on. */
static void announce_exit(uint8_t code)
{
    if (!hki_lock_take_timed(&hki_process.lock)) return;
    hki_engine *e = hki_process.engine;
    if (e) e->users++;
    hki_lock_give(&hki_process.lock);
    if (!e) return;
    atomic_store(&hki_segment_head_of(e->segment->base)->exited, 1u);
    if (hki_lock_take_timed(&e->lock)) {
        linger(e, code);
        for (hki_end *end = e->ends; end; end = end->next)
            if (end->ops->announce_exit) end->ops->announce_exit(end, code);
        hki_lock_give(&e->lock);
    }
    hki_engine_put(e);
}

static void at_exit(void *unused, int status)
{
    announce_exit((uint8_t)status);
    hki_flight_files_exit((uint8_t)status);
}

void hki_engine_announce_exit(void) { at_exit(NULL, 0); }

static void watch_process(void)
{
    hki_fork_install_handlers();
    hki_at_exit(at_exit);
}

static void thread_group_free(hki_thread_group *w)
{
    for (uint32_t i = 0; i < w->n; i++) {
        hki_segment_close(&w->segments[i]);
        hki_close(w->bells[i].fd);
    }
    hki_free(w->segments);
    hki_free(w->bells);
    hki_free(w);
}

static void engine_free(hki_engine *e)
{
    hki_progress_stop(e);
    hki_workers_stop(&e->workers);
    /* Until here the progress thread may sleep. */
    HKI_ASSERT(!e->pollers && !e->unfinished && !e->called && !e->calling && !e->sleepers);
    hki_engine_free_retired(e, true);
    hki_pool_release();
    while (e->ends) {
        hki_end *end = e->ends;
        e->ends = end->next;
        end->ops->close(end);
    }
    for (uint32_t k = 0; k < HKI_VIEWS; k++)
        while (e->views[k]) {
            hki_view *v = e->views[k];
            e->views[k] = v->next;
            hki_view_close(v);
        }
    hki_recorder_close(&e->recorder);
    hki_close(e->epoll);
    hki_close(e->fd_listener);
    if (e->thread_group) {
        atomic_store(&hki_segment_head_of(e->segment->base)->exited, HKI_THREAD_EXITED);
        if (atomic_fetch_sub(&e->thread_group->users, 1) == 1) thread_group_free(e->thread_group);
    } else {
        hki_close(e->bell);
        if (e->segment) hki_segment_close(e->segment);
        hki_free(e->segment);
    }
    hki_free(e);
}

static hki_engine *engine_new(void)
{
    hki_engine *e = hki_alloc(sizeof *e);
    if (!e) return NULL;
    hki_probes_init();
    hki_allow_descriptors(); /* each rank needs some for every other */
    e->bell = e->epoll = e->fd_listener = -1;
    e->generation = hki_fork_generation();
    e->epoll = hki_epoll();
    e->called_end = &e->called;
    e->maps_whole = hki_address_space_limited();
    e->cache_bytes = hki_cache_bytes();
    e->cache_cpus = hki_cache_cpus(&e->cpus);
    return e;
}

/* The system does not let this process do that. Returns false. */
static bool refused(const char *what, int error, char text[160])
{
    char why[HKI_WHY];
    hki_why_text(error, why);
    return hki_reject(text, 160, "cannot %s: %s", what, why);
}

/* Opens what the engine waits with: all but its bell, which threads of this process may know. */
static bool watch_bell(hki_engine *e, char error[160])
{
    if (e->bell < 0) return refused("open a local socket", e->bell, error);
    if (e->epoll < 0) return refused("create an epoll set", e->epoll, error);
    const int r = hki_epoll_add(e->epoll, e->bell, true, false, 0);
    return !r || refused("watch a local socket", r, error);
}

/* The segment can be shared if the kernel gives memory files; otherwise it is private and every
 * peer is reached as if it were on another host. */
static hk_status open_process_engine(hki_engine *e, char error[160])
{
    e->segment = hki_alloc(sizeof *e->segment);
    if (!e->segment) return hki_no_memory(error);
    e->segment->fd = -1;
    e->bell = hki_bell_open(e->bell_name);
    if (!watch_bell(e, error)) return HK_SYSTEM;
    size_t bytes = hki_segment_limit(NULL);
    int r = hki_segment_open(e->segment, bytes, true);
    if (r < 0) {
        HKI_LOG(INFO, SHM, -1, "no shared memory file (%s): this process shares no memory",
                strerror(-r));
        r = hki_segment_open(e->segment, hki_min(bytes, (size_t)1 << 30), false);
    }
    if (r < 0) {
        snprintf(error, 160,
                 "no memory for a segment of %zu KiB: check `ulimit -v` and `ulimit -f`",
                 bytes >> 10);
        return HK_SYSTEM;
    }
    if (!hki_recorder_open(&e->recorder, e->segment->token)) return hki_no_memory(error);
    if (e->segment->fd < 0) return HK_OK;
    char name[64];
    snprintf(name, sizeof name, "hocket-fd-%016llx", (unsigned long long)e->segment->token);
    e->fd_listener = hki_unix_listen(name, 256);
    return HK_OK;
}

hki_engine *hki_engine_get(hk_status *status, char error[160])
{
    *status = HK_OK;
    pthread_once(&once, watch_process);
    hki_lock_take(&hki_process.lock);
    hki_engine *e = hki_process.engine;
    if (!e) {
        e = engine_new();
        *status = e ? open_process_engine(e, error) : hki_no_memory(error);
        if (e && *status) engine_free(e);
        hki_process.engine = e = *status ? NULL : e;
    }
    if (e) e->users++;
    hki_lock_give(&hki_process.lock);
    return e;
}

hki_engine *hki_engine_present(void)
{
    hki_lock_take(&hki_process.lock);
    hki_engine *e = hki_process.engine;
    if (e) e->users++;
    hki_lock_give(&hki_process.lock);
    return e;
}

void hki_engine_put(hki_engine *e)
{
    if (e->thread_group) {
        if (atomic_fetch_sub(&e->thread_group_users, 1) == 0) engine_free(e);
        return;
    }
    hki_lock_take(&hki_process.lock);
    HKI_ASSERT(e->users && e == hki_process.engine);
    const bool last = --e->users == 0;
    if (last) hki_process.engine = NULL;
    hki_lock_give(&hki_process.lock);
    if (last) engine_free(e);
}

static bool open_thread_group(hki_thread_group *w, hki_engine **engines, uint32_t n,
                              char error[160])
{
    const size_t bytes = hki_min(hki_segment_limit(NULL), (size_t)4 << 30);
    w->segments = hki_alloc(n * sizeof *w->segments);
    w->bells = hki_alloc(n * sizeof *w->bells);
    if (!w->segments || !w->bells) return false;
    for (uint32_t i = 0; i < n; i++)
        w->segments[i].fd = w->bells[i].fd = -1;
    w->n = n;
    for (uint32_t i = 0; i < n; i++) {
        w->bells[i].fd = hki_bell_open(w->bells[i].name);
        if (w->bells[i].fd < 0) return refused("open a local socket", w->bells[i].fd, error);
        const int r = hki_segment_open(&w->segments[i], bytes, false);
        if (r) return refused("map memory for a rank", r, error);
        hki_engine *e = engines[i] = engine_new();
        if (!e) return false;
        e->thread_group = w;
        atomic_fetch_add(&w->users, 1);
        e->users = 1;
        e->segment = &w->segments[i];
        e->bell = w->bells[i].fd;
        memcpy(e->bell_name, w->bells[i].name, sizeof e->bell_name);
        if (!watch_bell(e, error) || !hki_recorder_open(&e->recorder, e->segment->token))
            return false;
    }
    return true;
}

bool hki_engine_thread_group(hki_engine **engines, uint32_t n, char error[160])
{
    pthread_once(&once, watch_process);
    memset(engines, 0, n * sizeof *engines);
    hki_thread_group *w = hki_alloc(sizeof *w);
    if (!w) return hki_reject(error, 160, "out of memory");
    atomic_fetch_add(&w->users, 1); /* ours, until it stands */
    snprintf(error, 160, "out of memory for %u ranks in one process", n);
    const bool ok = open_thread_group(w, engines, n, error);
    for (uint32_t i = 0; !ok && i < n; i++)
        if (engines[i]) engine_free(engines[i]);
    if (atomic_fetch_sub(&w->users, 1) == 1) thread_group_free(w);
    return ok;
}

/* A transport comes after its control plane, and so handles setup messages in the same pump. */
static hki_end *get_end(hki_engine *e, const hki_end_ops *ops, uint32_t rank, bool here,
                        char error[160])
{
    hki_end **at = &e->ends;
    while (*at && ((*at)->ops != ops || (*at)->here != here))
        at = &(*at)->next;
    hki_end *end = *at;
    if (end || !(end = ops->open(e->epoll, e->segment->token, rank, here, error))) return end;
    end->ops = ops;
    end->here = here;
    end->threads = e->thread_group;
    end->recorder = &e->recorder;
    *at = end;
    return end;
}

bool hki_engine_open_network(hki_engine *e, uint32_t transport, uint32_t rank, bool here,
                             hki_network_ends *ends, char error[160])
{
    const hki_end_ops *data = hki_transport_of(HKI_BETWEEN_HOSTS, transport)->end;
    ends->control = get_end(e, &hki_control_plane, rank, here, error);
    if (ends->control)
        ends->control->workers = (hki_worker_pair){hki_workers_run_pair, &e->workers};
    ends->data = ends->control && data ? get_end(e, data, rank, here, error) : NULL;
    return ends->control && (ends->data || !data);
}

void hki_engine_know_job(hki_end *end, hki_job *job)
{
    job->next = end->jobs;
    end->jobs = job;
}

void hki_engine_forget_job(hki_engine *e, hki_job *job)
{
    for (hki_end *end = e->ends; end && job; end = end->next)
        if (end->ops->forget_job) end->ops->forget_job(end, job);
    for (hki_end *end = e->ends; end && job; end = end->next)
        for (hki_job **at = &end->jobs; *at; at = &(*at)->next)
            if (*at == job) {
                *at = job->next;
                break;
            }
    hki_job_free(job);
}
