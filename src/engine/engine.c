/* SPDX-License-Identifier: Apache-2.0 */
#include "engine/engine.h"

#include "diag/log.h"
#include "os/fork_memory.h"
#include "os/os.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FORK_US 100000 /* for a thread to let go of the engine before a fork */

_Atomic uint64_t hki_forks;

/* The single global besides: the process-wide engine, and what the launcher reads. */
static struct {
    pthread_mutex_t lock;
    hki_engine *engine;
    pthread_once_t once;
    bool still; /* before a fork: the engine's lock is taken for it */
    hki_launcher_record *launcher, *records; /* of this process, of all */
    size_t nrecords;
    hki_status_location record_location;
    uint8_t *heads; /* a page for the segment of each of these processes; NULL: there are none */
    uint64_t heads_id; /* of that file */
} process = {.lock = PTHREAD_MUTEX_INITIALIZER, .once = PTHREAD_ONCE_INIT};

/* Gives up after a moment: the calling thread may hold the lock itself, in a signal handler. */
static bool try_lock(hki_engine *e)
{
    for (const uint64_t until = hki_now_us() + FORK_US; !hki_lock_try(&e->lock); hki_yield())
        if (hki_now_us() >= until) return false;
    return true;
}

/* The child gets a copy of the engine that is not in the middle of a change. If a thread does not
 * let go of it, which may be the one that forks, the child does without. */
static void before_fork(void)
{
    pthread_mutex_lock(&process.lock);
    process.still = process.engine && try_lock(process.engine);
    if (!hki_fork_memory_prepare())
        HKI_LOG(WARN, SHM, -1,
                "fork: cannot copy registered memory for the child, which must not use or free it: "
                "check `ulimit -v` and `ulimit -n`, or deregister it before the fork");
}

static void in_parent(void)
{
    hki_fork_memory_parent();
    if (process.still) hki_lock_give(&process.engine->lock);
    pthread_mutex_unlock(&process.lock);
}

/* In a child the parent's engine must never be touched again, but for the descriptors by which
 * others see that the parent lives. */
static void in_child(void)
{
    hki_fork_memory_child();
    hki_status_after_fork();
    if (process.still) {
        hki_close(process.engine->fd_listener);
        for (hki_end *end = process.engine->ends; end; end = end->next)
            if (end->ops->forked) end->ops->forked(end);
    }
    atomic_fetch_add(&hki_forks, 1);
    process.engine = NULL;
    pthread_mutex_init(&process.lock, NULL);
}

static uint64_t linger_us(const hki_engine *e)
{
    uint64_t most = 0;
    for (hki_poller *p = e->pollers; p; p = p->next)
        if (p->ops->linger_us) most = hki_max(most, p->ops->linger_us(p));
    return most;
}

static bool delivered(void *arg) { return !linger_us(arg); }

/* Linux drops an orphaned socket after a few minutes, with its data. A process that exits in the
 * middle of an operation has not finished its work, and does not wait. */
static void linger(hki_engine *e)
{
    const uint64_t us = e->unfinished || e->waiting_callers || e->calling ? 0 : linger_us(e);
    if (us) hki_engine_wait(e, delivered, e, hki_now_us() + us);
}

/* A program that ends without hk_comm_destroy has not died: who does not need it goes on. */
void hki_engine_announce_exit(void)
{
    if (pthread_mutex_trylock(&process.lock)) return;
    hki_engine *e = process.engine;
    if (e) e->users++;
    pthread_mutex_unlock(&process.lock);
    if (!e) return;
    atomic_store(&hki_segment_head_of(e->segment->base)->exited, 1u);
    if (try_lock(e)) {
        linger(e);
        for (hki_end *end = e->ends; end; end = end->next)
            if (end->ops->announce_exit) end->ops->announce_exit(end);
        hki_lock_give(&e->lock);
    }
    hki_engine_put(e);
}

static void watch_process(void)
{
    pthread_atfork(before_fork, in_parent, in_child);
    atexit(hki_engine_announce_exit);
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
    /* Until here the progress thread may sleep. */
    HKI_ASSERT(!e->pollers && !e->unfinished && !e->called && !e->calling && !e->sleepers);
    hki_engine_free_retired(e, true);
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
    hki_close(e->epoll);
    hki_close(e->fd_listener);
    if (e->thread_group) {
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
    snprintf(text, 160, "cannot %s: %s", what, why);
    return false;
}

/* Opens what the engine waits with: all but its bell, which threads of this process may know. */
static bool watch_bell(hki_engine *e, char error[160])
{
    if (e->epoll < 0) return refused("create an epoll set", e->epoll, error);
    const int r = hki_epoll_add(e->epoll, e->bell, true, false, 0);
    return !r || refused("watch a local socket", r, error);
}

/* The segment can be shared if the kernel gives memory files; otherwise it is private and every
 * peer is reached as if it were on another host. */
static bool open_process_engine(hki_engine *e, hk_status *status, char error[160])
{
    e->segment = hki_alloc(sizeof *e->segment);
    if (!e->segment) {
        *status = HK_NO_MEMORY;
        snprintf(error, 160, "out of memory");
        return false;
    }
    e->segment->fd = -1;
    e->bell = hki_bell_open(e->bell_name);
    if (e->bell < 0) return refused("open a local socket", e->bell, error);
    if (!watch_bell(e, error)) return false;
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
        return false;
    }
    if (e->segment->fd < 0) return true;
    char name[64];
    snprintf(name, sizeof name, "hocket-fd-%016llx", (unsigned long long)e->segment->token);
    e->fd_listener = hki_unix_listen(name, 256);
    return true;
}

hki_engine *hki_engine_get(hk_status *status, char error[160])
{
    *status = HK_SYSTEM;
    pthread_once(&process.once, watch_process);
    pthread_mutex_lock(&process.lock);
    if (!process.engine) {
        hki_engine *e = engine_new();
        if (!e) {
            *status = HK_NO_MEMORY;
            snprintf(error, 160, "out of memory");
        } else if (open_process_engine(e, status, error))
            process.engine = e;
        else
            engine_free(e);
    }
    if (process.engine) {
        process.engine->users++;
        *status = HK_OK;
    }
    hki_engine *e = process.engine;
    pthread_mutex_unlock(&process.lock);
    return e;
}

hki_engine *hki_engine_present(void)
{
    pthread_mutex_lock(&process.lock);
    hki_engine *e = process.engine;
    if (e) e->users++;
    pthread_mutex_unlock(&process.lock);
    return e;
}

void hki_engine_put(hki_engine *e)
{
    if (e->thread_group) {
        if (atomic_fetch_sub(&e->thread_group_users, 1) == 0) engine_free(e);
        return;
    }
    pthread_mutex_lock(&process.lock);
    HKI_ASSERT(e->users && e == process.engine);
    const bool last = --e->users == 0;
    if (last) process.engine = NULL;
    pthread_mutex_unlock(&process.lock);
    if (last) engine_free(e);
}

/* The descriptor of a file that the launcher shares with its ranks, or -1. In a process that merely
 * inherited the variable, its number can be any other file's. */
static int inherited(const char *variable, const char *name)
{
    const char *number = hki_env(variable);
    const int fd = number ? (int)strtol(number, NULL, 10) : -1;
    return fd >= 0 && hki_memfd_is(fd, name) ? fd : -1;
}

/* One file has a record for each rank, the other one a page. */
static void map_launcher(void)
{
    const char *slot = hki_env("HOCKET_ACTIVITY_SLOT");
    const int activity = inherited("HOCKET_ACTIVITY_FD", "hocket-activity"),
              heads = inherited("HOCKET_HEADS_FD", "hocket-heads");
    size_t bytes = 0;
    if (activity < 0) return;
    hki_launcher_record *records = hki_map_shared_if_sealed(activity, SIZE_MAX, &bytes);
    const size_t n = bytes / sizeof *records, at = slot ? strtoul(slot, NULL, 10) : n;
    if (!records || at >= n) {
        hki_unmap(records, bytes);
        return;
    }
    process.records = records;
    process.nrecords = n;
    process.launcher = &records[at];
    process.record_location = (hki_status_location){hki_inode(activity), at * sizeof *records,
                                                    activity, 1};
    HKI_STATUS_SET(&records[at].status, open, 0); /* an earlier program may have left it set */
    if (heads < 0) return;
    process.heads = hki_map_shared_if_sealed(heads, SIZE_MAX, &bytes);
    process.heads_id = hki_inode(heads);
    if (process.heads && bytes == n * hki_page()) {
        hki_populate(process.heads, bytes, false);
        return;
    }
    hki_unmap(process.heads, bytes);
    process.heads = NULL;
}

hki_launcher_record *hki_launcher(void)
{
    pthread_mutex_lock(&process.lock);
    if (!process.launcher) map_launcher();
    hki_launcher_record *record = process.launcher;
    pthread_mutex_unlock(&process.lock);
    return record;
}

bool hki_launcher_record_table(uint32_t ranks, hki_status_ref *table)
{
    hki_launcher_record *record = hki_launcher();
    if (!record || record->status.open || ranks < process.nrecords) return false;
    *table = (hki_status_ref){&record->status, process.record_location};
    return true;
}

int32_t hki_launcher_end(int32_t pid)
{
    if (!hki_launcher()) return 0;
    for (size_t i = 0; i < process.nrecords; i++)
        if (atomic_load(&process.records[i].pid) == pid)
            return atomic_load(&process.records[i].end);
    return 0;
}

uint64_t hki_engine_heads(const hki_engine *e)
{
    return hki_launcher() && process.heads && !e->keeps_head ? process.heads_id : 0;
}

void hki_engine_place_head(hki_engine *e, bool together)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    const size_t at = (size_t)(process.launcher - process.records);
    if (e->keeps_head || e->moved_head) return;
    e->moved_head = together && !e->pollers &&
                    hki_segment_move_head(e->segment,
                                          hki_segment_head_of(process.heads + at * hki_page()));
    e->keeps_head = !e->moved_head;
}

/* The head of that segment, if it is in the launcher's file: probably behind the last one that was
 * asked for. */
static hki_segment_head *find_head(hki_engine *e, uint64_t token)
{
    for (size_t k = 0; process.heads && k < process.nrecords; k++) {
        e->next_head = (e->next_head + 1) % (uint32_t)process.nrecords;
        hki_segment_head *h = hki_segment_head_of(process.heads + e->next_head * hki_page());
        if (h->token == token) return h;
    }
    return NULL;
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
        if (!watch_bell(e, error)) return false;
    }
    return true;
}

bool hki_engine_thread_group(hki_engine **engines, uint32_t n, char error[160])
{
    pthread_once(&process.once, watch_process);
    memset(engines, 0, n * sizeof *engines);
    hki_thread_group *w = hki_alloc(sizeof *w);
    if (!w) {
        snprintf(error, 160, "out of memory");
        return false;
    }
    atomic_fetch_add(&w->users, 1); /* ours, until it stands */
    snprintf(error, 160, "out of memory for %u ranks in one process", n);
    const bool ok = open_thread_group(w, engines, n, error);
    for (uint32_t i = 0; !ok && i < n; i++)
        if (engines[i]) engine_free(engines[i]);
    if (atomic_fetch_sub(&w->users, 1) == 1) thread_group_free(w);
    return ok;
}

/* Where the view with that token is linked, or, if there is none, where its list ends. */
static hki_view **place_of_view(hki_engine *e, uint64_t token)
{
    hki_view **at = &e->views[token % HKI_VIEWS];
    while (*at && (*at)->token != token)
        at = &(*at)->next;
    return at;
}

hki_view *hki_engine_view(hki_engine *e, int fd, uint64_t token, const char *bell)
{
    hki_view **at = place_of_view(e, token);
    if (*at)
        hki_close(fd);
    else if (fd < 0 || !(*at = hki_view_open(fd, token, bell, find_head(e, token), e->maps_whole)))
        return NULL;
    (*at)->users++;
    return *at;
}

hki_view *hki_engine_view_own(hki_engine *e, const hki_segment *s, const char *bell)
{
    hki_view **at = place_of_view(e, s->token);
    if (!*at && !(*at = hki_view_of(s, bell))) return NULL;
    (*at)->users++;
    return *at;
}

void hki_engine_unview(hki_engine *e, hki_view *v)
{
    HKI_ASSERT(v->users);
    if (--v->users) return;
    hki_view **at = place_of_view(e, v->token);
    HKI_ASSERT(*at == v);
    *at = v->next;
    hki_view_close(v);
}

hki_end *hki_engine_end(hki_engine *e, const hki_end_ops *ops, bool here, char error[160])
{
    hki_end *end = e->ends;
    while (end && (end->ops != ops || end->here != here))
        end = end->next;
    if (end || !(end = ops->open(e->epoll, e->segment->token, here, error))) return end;
    end->ops = ops;
    end->here = here;
    end->threads = e->thread_group;
    end->next = e->ends;
    e->ends = end;
    return end;
}

void hki_engine_know_job(hki_end *end, hki_job *job)
{
    job->next = end->jobs;
    end->jobs = job;
}

void hki_engine_forget_job(hki_engine *e, hki_job *job)
{
    for (hki_end *end = e->ends; end && job; end = end->next)
        for (hki_job **at = &end->jobs; *at; at = &(*at)->next)
            if (*at == job) {
                *at = job->next;
                break;
            }
    hki_job_free(job);
}
