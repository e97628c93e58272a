/* SPDX-License-Identifier: Apache-2.0
 * The monitor thread of a Python rank. It records the stack, and which local rank ends first.
 *
 * It holds no lock while it waits for the GIL. So a finalizing interpreter may end or block it
 * there, as it does with a daemon thread. */
#include "functions.h"
#include "monitor/stack.h"
#include "monitor/evidence.h"
#include "os/os.h"
#include "os/process.h"
#include "os/thread.h"

#include <sys/eventfd.h>
#include <unistd.h>

#define TURN_US (HK_FLIGHT_MONITOR_NS / 1000)
#define SAMPLE_MS 47 /* during a live trace; prime, so as not to lock onto the program's steps */
#define MAX_PEERS 64
#define STOP_EVENT MAX_PEERS /* the other events are indices of peers */

typedef struct local_peer {
    uint64_t token; /* 0: the entry is free */
    int pid, pidfd;
} local_peer;

static struct {
    hki_lock lifecycle; /* held while the thread is started or joined; taken before `lock` */
    hki_lock lock;      /* guards `peers` */
    local_peer peers[MAX_PEERS];
    bool is_running, is_exiting, takes_stacks;
    _Atomic uint32_t is_ready;
    int epoll, stop_event;
    pthread_t thread;
} monitor;

static void (*_Atomic set_phases)(int on);

HK_API void hk_python_trace_phases_on_demand(void (*set)(int on)) { set_phases = set; }

static void watch_peer(const hki_peer *peer)
{
    local_peer *entry = NULL;
    for (local_peer *p = monitor.peers; p < monitor.peers + MAX_PEERS; p++) {
        if (p->token == peer->token) return;
        if (!p->token) entry = p;
    }
    const int pidfd = entry ? hki_pidfd_open(peer->pid) : -1;
    if (pidfd < 0) return;
    *entry = (local_peer){peer->token, peer->pid, pidfd};
    hki_epoll_add(monitor.epoll, pidfd, true, false, (uint64_t)(entry - monitor.peers));
}

static void record_exit(uint64_t token, int32_t end, bool is_outlived)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_recorder_peer_exit(&e->recorder, (hk_flight_exit){token, end, is_outlived});
    hki_monitor_unlock(e);
}

/* Records each fact as soon as it is known, because the launcher is about to end this rank. */
static void handle_exit(local_peer *entry)
{
    hki_lock_take(&monitor.lock);
    const local_peer peer = *entry;
    entry->token = 0;
    hki_lock_give(&monitor.lock);
    record_exit(peer.token, 0, false);
    const int32_t end = hki_pidfd_exit_status(peer.pidfd, peer.pid);
    record_exit(peer.token, end, false);
    hki_epoll_del(monitor.epoll, peer.pidfd);
    hki_close(peer.pidfd);
    if (end != -1 && !hki_poll_fd(monitor.stop_event, false, hki_now_us() + HK_FLIGHT_OUTLIVED_US))
        record_exit(peer.token, end, true);
}

/* Returns false if the thread must end instead. It samples `worker`, unless that is NULL. */
static bool wait_for_turn(PyThreadState *state, const hki_caller *worker)
{
    for (uint64_t now_us = hki_now_us(), end_us = now_us + TURN_US; now_us < end_us;
         now_us = hki_now_us()) {
        uint64_t event;
        if (worker) hki_python_sample_live(state, worker);
        const int ms = worker ? SAMPLE_MS : (int)(end_us - now_us) / 1000 + 1;
        if (!hki_epoll_wait(monitor.epoll, &event, 1, ms)) continue;
        if (event == STOP_EVENT) return false;
        handle_exit(&monitor.peers[event]);
    }
    return true;
}

/* Keeps one PyThreadState. Creating one takes a lock that a fork could leave held in the child, and
 * torch.profiler must not find one that is about to be freed. */
static void *run(void *unused)
{
    const bool takes_stacks = monitor.takes_stacks && Py_IsInitialized();
    const PyGILState_STATE gil_state = takes_stacks ? PyGILState_Ensure() : PyGILState_LOCKED;
    PyThreadState *state = takes_stacks ? PyEval_SaveThread() : NULL;
    hki_shorten_time_slice(); /* it races with the launcher to see a rank end */
    monitor.is_ready = 1;
    hki_futex_wake(&monitor.is_ready, true);
    hki_caller worker;
    bool is_traced = false, has_phases = false, wants_phases;
    while (wait_for_turn(state, is_traced ? &worker : NULL)) {
        is_traced = hki_monitor_follow_live_trace(&worker, &wants_phases) && state;
        if (state && set_phases && wants_phases != has_phases) {
            PyEval_RestoreThread(state); /* so that no fork copies a lock of the framework */
            set_phases(has_phases = wants_phases);
            PyEval_SaveThread();
        }
        hki_caller idle[2];
        hki_monitor_turn(idle);
        for (int i = 0; i < 2 && state; i++)
            if (idle[i].id) hki_python_record_stack(state, &idle[i], !i);
    }
    hki_monitor_stop();
    if (state && Py_IsInitialized()) {
        PyEval_RestoreThread(state);
        if (has_phases) set_phases(0);
        PyGILState_Release(gil_state);
    }
    return NULL;
}

static void close_descriptors(void)
{
    monitor.is_running = false; /* first, so that a forked child closes none of them again */
    for (local_peer *p = monitor.peers; p < monitor.peers + MAX_PEERS; p++) {
        if (p->token) hki_close(p->pidfd);
        p->token = 0;
    }
    hki_close(monitor.epoll);
    hki_close(monitor.stop_event);
}

static void forget_in_child(void)
{
    if (monitor.is_running) close_descriptors();
    memset(&monitor, 0, sizeof monitor);
}

static void watch_forks(void) { pthread_atfork(NULL, NULL, forget_in_child); }

static void start_thread(bool takes_stacks)
{
    monitor.takes_stacks = takes_stacks;
    monitor.is_ready = 0;
    monitor.epoll = hki_epoll();
    monitor.stop_event = eventfd(0, EFD_CLOEXEC);
    if (hki_epoll_add(monitor.epoll, monitor.stop_event, true, false, STOP_EVENT) ||
        hki_thread_start(&monitor.thread, run, NULL)) {
        close_descriptors();
        return hki_monitor_stop();
    }
    monitor.is_running = true;
    while (!monitor.is_ready)
        hki_futex_wait(&monitor.is_ready, 0, TURN_US);
}

/* Starts the thread unless it runs, and has it watch the local ranks of `comm`. Call both functions
 * without the GIL. Stacks can only be taken in an interpreter that has one. */
static void monitor_start(hk_comm *comm, int takes_stacks)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (!Py_IsInitialized()) return;
    pthread_once(&once, watch_forks);
    hki_lock_take(&monitor.lifecycle);
    if (!monitor.is_exiting && hki_monitor_start() && !monitor.is_running)
        start_thread(takes_stacks);
    const hki_routes *routes = &comm->routes;
    const hki_peer *own = routes->peers[routes->shape.rank];
    hki_lock_take(&monitor.lock);
    for (uint32_t i = 1; monitor.is_running && i < routes->shape.ranks; i++) {
        const hki_peer *peer = routes->peers[(routes->shape.rank + i) % routes->shape.ranks];
        if (peer->machine == own->machine && peer->pid != own->pid) watch_peer(peer);
    }
    hki_lock_give(&monitor.lock);
    hki_lock_give(&monitor.lifecycle);
}

/* Joins the thread. After `is_exit`, it does not start again. */
static void monitor_stop(int is_exit)
{
    if (!Py_IsInitialized()) return; /* the thread might never get the GIL */
    hki_lock_take(&monitor.lifecycle);
    monitor.is_exiting |= is_exit != 0;
    if (monitor.is_running && !eventfd_write(monitor.stop_event, 1)) {
        pthread_join(monitor.thread, NULL);
        close_descriptors();
    }
    hki_lock_give(&monitor.lifecycle);
}

#define FUNCTIONS(X) X(VOID, monitor_start, P0, N1) X(VOID, monitor_stop, N0)
HKI_PY_TABLE(hki_py_monitor_functions, FUNCTIONS);
