/* SPDX-License-Identifier: Apache-2.0
 *
 * The engine makes progress on everything in the process. It owns what all communicators share: the
 * segment, the doorbell, the process's ends of transports, and the epoll set. Each process has one
 * engine. The first communicator creates it, and the last one frees it. If ranks are threads, each
 * has its own.
 *
 * One lock guards an engine and all its pollers. Its holder sleeps only for workers. A
 * waiting thread makes progress on all pollers, so a wait for one never holds up another. */
#ifndef HKI_ENGINE_H
#define HKI_ENGINE_H

#include "device/device.h"
#include "diag/recorder.h"
#include "engine/launcher.h"
#include "engine/poll.h"
#include "engine/spin_credit.h"
#include "engine/thread.h"
#include "engine/workers.h"
#include "control/control.h"
#include "os/lock.h"

#include <pthread.h>

/* Engines of one process that see each other's memory directly (hk_comm_create_local); freed when
 * the last of them closes. */
typedef struct hki_thread_group {
    _Atomic uint32_t users;
    uint32_t n;
    hki_segment *segments;
    struct {
        int fd;
        char name[32];
    } * bells;
} hki_thread_group;

/* A process is lost, as one of its communicators has reported. Processes are named by the tokens of
 * their segments. */
typedef struct hki_loss {
    uint64_t lost, noticed_by; /* 0: not known */
    const hki_failure_report *report;
} hki_loss;

/* What an engine makes progress on: a communicator, to the rooms above. The lock is held whenever
 * one of these functions runs. */
typedef struct hki_poller hki_poller;
typedef struct hki_poller_ops {
    bool (*progress)(hki_poller *); /* does what can be done now; true: anything moved */
    void (*check)(hki_poller *, uint64_t now_us); /* looks after deadlines, dead peers and stalls */
    bool (*unsent)(hki_poller *); /* does anything wait for room in the kernel's buffers? */
    void (*lost)(hki_poller *, const hki_loss *); /* another poller has reported it */
    bool (*needed)(hki_poller *);          /* retired: do other ranks still read its memory? */
    void (*free)(hki_poller *);            /* retired: gone after this */
    /* Returns how long an exit may wait for data of finished operations; 0: none is in flight.
     * Optional. */
    uint64_t (*linger_us)(hki_poller *);
    void (*drain)(hki_poller *); /* takes buffered sends; needed if `buffered_sends` is set */
    void (*set_live_trace)(hki_poller *, bool on); /* optional */
} hki_poller_ops;
struct hki_poller {
    const hki_poller_ops *ops;
    hki_poller *next, *next_active;
    bool is_active;          /* only then is it polled. Its `check` may clear this */
    struct hki_tasks *tasks; /* of a communicator, or NULL */
};

/* A user's function that is due. Whoever drives the engine runs it, without the lock. */
typedef struct hki_callback {
    struct hki_callback *next;
    void (*run)(struct hki_callback *);    /* without the lock */
    void (*settle)(struct hki_callback *); /* after it, with the lock; may free the callback */
} hki_callback;

#define HKI_VIEWS 64

typedef struct hki_engine {
    hki_lock lock;
    uint32_t users;      /* communicators */
    uint64_t generation; /* of fork(): differs in a child */
    hki_segment *segment;
    hki_thread_group *thread_group;      /* NULL: the process-wide engine */
    _Atomic uint32_t thread_group_users; /* of a thread group: communicators beyond the first */
    int bell, epoll, fd_listener;
    char bell_name[32];
    hki_end *ends;       /* of the control plane and transports, once a peer is remote */
    uint32_t draining;   /* communicators that are being destroyed */
    const void *prober;  /* the link update that probes (comm/link_update.h), or NULL */
    bool paced;          /* something waits for the rate limit */
    bool polls;          /* a GPU event or a transmission is awaited, which wakes nobody */
    bool recheck;        /* a peer is silent: check again when the wait ends, to log its return */
    bool buffered_sends; /* peers may wait for this rank to take unexpected messages */
    hki_view *views[HKI_VIEWS]; /* segments mapped here, counted: lists, by token */
    uint32_t next_head;  /* where to look for the head of the next one */
    bool maps_whole;     /* address space is limited: a view has its part from the start */
    /* Where the head of this process's segment is, once others know it: on its first page, or in
     * the launcher's file. */
    bool keeps_head, moved_head;
    uint64_t check_us;   /* when who waits looks next after deadlines and other ranks */
    uint64_t lives_us;   /* when to look next whether some of their owners live */
    uint32_t lives_turn; /* whose turn it is then */
    hki_poller *pollers, *active;
    hki_poller *retired;            /* destroyed, but other ranks may still read their memory */
    uint32_t sleepers;              /* threads that sleep for the doorbell and sockets */
    uint32_t wake_round, not_woken; /* calls of hki_engine_wake; sleepers yet to wake since then */
    uint32_t waiting_callers;       /* callers that wait, and so move everything */
    uint64_t unfinished;            /* operations of all pollers */
    struct hki_blocking_wait *blocking_waits;
    hki_progress thread;            /* moves what is unfinished while nobody waits */
    hki_callback *called, **called_end; /* callbacks that are due */
    uint32_t calling;                   /* callbacks that run now */
    uint32_t spins;                     /* how often to look before letting others have the CPU */
    uint32_t yields;                    /* how often to let them have it on the fast path */
    uint32_t failed_spins;              /* in a row, if oversubscribed: see spin.h */
    bool shares_memory;  /* the user has memory that peers can map: hk_mem_alloc, hk_mem_register */
    uint32_t copy_ways[16];    /* the last choices in any communicator, as in hki_activity */
    size_t cache_bytes;        /* of the last-level cache */
    uint32_t cache_cpus, cpus; /* that share it; of this machine */
    bool oversubscribed; /* more ranks on this host than CPUs */
    uint64_t progress;   /* grows whenever something moved */
    uint64_t waits, sleeps;
    uint32_t left_alone; /* 2 for each communicator left alone, less 1 for each left together */
    hki_device device; /* which memory is a GPU's */
    hki_recorder recorder;
    bool is_starting; /* hk_announce_startup holds a reference */
    hki_poll_backoff poll;
    hki_spin_credit credit;
    /* Since the pollers' current turn began: a parallel region has ended with work left; an
     * operation has finished, so its caller may want to return. */
    bool paused_region, has_finished;
    hki_workers workers;
} hki_engine;

/* The process-wide engine, counted; NULL with status and text. No engine's lock is held in these
 * three. */
HKI_EXPORT hki_engine *hki_engine_get(hk_status *status, char error[160]);
/* n engines of one thread group; false with text, and no engine, if memory or descriptors are
 * short. */
bool hki_engine_thread_group(hki_engine **engines, uint32_t n, char error[160]);
/* Gives up one use. The engine may be gone after this. */
HKI_EXPORT void hki_engine_put(hki_engine *);
/* The process-wide engine if there is one, counted. */
HKI_EXPORT hki_engine *hki_engine_present(void);
/* Delivers what was sent, and tells all peers that this process exits cleanly. No lock is held. */
void hki_engine_announce_exit(void);
/* This process's record in the launcher's file; NULL: there is none. */
hki_launcher_record *hki_launcher(void);
/* Which file has the heads of all segments whose processes the launcher has started; 0: there is
 * none, or this process is not in it. */
uint64_t hki_engine_heads(const hki_engine *);
/* Before others learn of this process's segment: all of them have that file, or not. */
void hki_engine_place_head(hki_engine *, bool together);
/* How that process has ended, if the same launcher has started it: `end` of its record. 0: it has
 * not, or nobody knows. */
int32_t hki_launcher_end(int32_t pid);

/* fork() generation now: an engine of another generation belongs to the parent. */
HKI_EXPORT extern _Atomic uint64_t hki_forks; /* counted by forked children */
static inline uint64_t hki_fork_generation(void)
{
    return atomic_load_explicit(&hki_forks, memory_order_relaxed);
}

/* ---- engine/progress.c; the lock is held
 *
 * Functions that move or check pollers may finish operations, whose tasks are recycled: do not use
 * a task after them unless a caller has a handle to it. */
/* Does what can be done now on every poller. */
void hki_engine_pump(hki_engine *);
/* The same without asking which sockets are ready: awaited ones may be looked at all the same. */
void hki_engine_pump_pollers(hki_engine *);
/* Takes the buffered sends that have arrived, so that their senders can go on. */
void hki_engine_drain(hki_engine *);
/* Looks after deadlines, dead peers, failure reports and stall lines. Of all processes that share
 * memory with this one it sees within half a second that they have died. */
void hki_engine_check(hki_engine *, uint64_t now_us);
/* Begins or ends a live trace if that is due. */
HKI_EXPORT void hki_engine_follow_live_trace(hki_engine *, uint64_t now_ns);
/* Tells all pollers that a process is lost. */
void hki_engine_lost(hki_engine *, const hki_loss *);
/* Does anything wait for room in the kernel's buffers? */
bool hki_engine_unsent(hki_engine *);
/* Wakes threads of this engine that sleep. */
void hki_engine_wake(hki_engine *);
/* Adds and removes a poller, which stays its owner's. */
void hki_poller_add(hki_engine *, hki_poller *);
void hki_poller_activate(hki_engine *, hki_poller *); /* which may be NULL */
void hki_poller_remove(hki_engine *, hki_poller *);
/* Takes over a poller, which is in no list, until no other rank reads its memory. */
void hki_poller_retire(hki_engine *, hki_poller *);
/* Frees the retired pollers that are not needed any more; `all`: the engine ends. */
void hki_engine_free_retired(hki_engine *, bool all);
/* Queues a callback. It may be freed by its `settle` only. */
void hki_callback_queue(hki_engine *, hki_callback *);
/* Runs the callbacks that are due, and gives up the lock for each. caller: this thread counts as a
 * waiting caller, but not while it runs one. */
void hki_callbacks_run(hki_engine *, bool caller);
/* Is this thread in a callback? The lock need not be held. */
HKI_EXPORT bool hki_in_callback(void);

/* ---- engine/peer_map.c and engine.c; the lock is held */
/* The counted view of a segment: one that is mapped already, or else of a descriptor that others
 * sent (-1: none). The descriptor is taken over, but not on NULL: it cannot be shared. */
hki_view *hki_engine_view(hki_engine *, int fd, uint64_t token, const char *bell);
/* The same of a segment of this process. NULL without memory. */
hki_view *hki_engine_view_own(hki_engine *, const hki_segment *, const char *bell);
/* Gives up one use; the last one unmaps it. */
void hki_engine_unview(hki_engine *, hki_view *);
typedef struct hki_network_ends {
    hki_end *control, *data; /* data is NULL if the transport has no per-process state */
} hki_network_ends;
/* This process's contexts of the control plane and a transport between hosts, opened on first use;
 * they stay the engine's. false with text. here: those for ranks on this machine alone.
 * Without the lock if nobody else knows the engine yet. */
bool hki_engine_open_network(hki_engine *, uint32_t transport, uint32_t rank, bool here,
                             hki_network_ends *, char error[160]);
/* Ranks of that job may connect to the end, until the job is forgotten, which frees it. */
void hki_engine_know_job(hki_end *, hki_job *);
void hki_engine_forget_job(hki_engine *, hki_job *);

/* ---- engine/wait.c; the lock is held before and after, but not all the time between */
/* Sets engine->spins and yields; to be called when what it depends on has changed. */
void hki_set_spins(hki_engine *);
/* Makes progress until done(arg), which is called with the lock, or the deadline; false: gave up.
 * UINT64_MAX: no deadline. */
HKI_EXPORT bool hki_engine_wait(hki_engine *, bool (*done)(void *), void *arg, uint64_t give_up_us);
/* The same, but beside other threads it may leave progress to them. */
bool hki_engine_wait_for(hki_engine *, bool (*done)(void *), void *arg, uint64_t give_up_us,
                         const hki_completion *);
/* The same for the progress thread: done(engine). */
void hki_engine_wait_idle(hki_engine *, bool (*done)(void *));

/* ---- engine/thread.c; the lock is held unless told otherwise */
/* Starts the progress thread if there is none; false: the system gives none. It starts with the
 * first operation that may continue after its call, or with the first communicator that leaves the
 * host. */
bool hki_progress_start(hki_engine *);
/* Before the engine is freed, without the lock. */
void hki_progress_stop(hki_engine *);

#endif
