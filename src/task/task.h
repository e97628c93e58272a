/* SPDX-License-Identifier: Apache-2.0
 *
 * A task is one operation. Tasks are submitted in the order of the calls. A task starts when it is
 * the first in its channel and its memory is free. It runs until it is finished, and is then
 * recycled. The hk_request of the caller is a task.
 *
 * The engine's lock is held in all functions. Those that run or finish tasks may recycle them.
 * After such a call, use a task only if a caller still has a handle to it. */
#ifndef HKI_TASK_H
#define HKI_TASK_H

#include "task/channel.h"
#include "task/dependency.h"
#include "task/parallel.h"
#include "task/request.h"
#include "task/site_hint.h"
#include "task/ways.h"
#include "diag/stats.h"
#include "engine/engine.h"
#include "net/routes.h"

#include <pthread.h>

/* Longer limits count as this: sums with the time of day must not wrap. */
#define HKI_NO_LIMIT_US (UINT64_MAX / 16)
#define HKI_LEND 2048 /* bytes of a buffer from which it is worth asking whether it can be lent */
#define HKI_AHEAD 8192 /* bytes up to which a task may send before its channel is free */
#define HKI_P2P HKI_QUEUES /* the channel of send and recv */

typedef enum hki_executor { HKI_AUTO, HKI_INLINE, HKI_EVENT } hki_executor;

typedef struct hki_group {
    struct hki_group *next;
    pthread_t owner;
    uint32_t depth;
    hk_request *first, *last; /* linked by queue */
} hki_group;

/* The first fault that tasks have met. They stop there; the communicator then breaks itself
 * (src/failure). */
typedef struct hki_fault {
    hk_status status; /* HK_OK: none */
    uint32_t culprit;
    const hk_request *task; /* NULL: none in particular */
    /* A message that no receive takes as it is: what its sender, the culprit, called. */
    hki_signature theirs;
    uint64_t their_seq;
    const char *reason; /* why this rank itself cannot go on, or NULL */
    uint64_t since_us; /* when it was first looked at; 0: not yet */
} hki_fault;

/* A communicator has two states, which only advance. */
typedef enum __attribute__((packed)) hki_health {
    HKI_WORKING,
    HKI_COLLECTIVES_FAILED, /* sends and receives continue, under HK_SCOPE_PEER */
    HKI_ALL_FAILED          /* it is broken */
} hki_health;

typedef enum __attribute__((packed)) hki_teardown {
    HKI_IN_USE,
    HKI_CLOSING,  /* after hk_comm_closing; calls still work */
    HKI_DRAINING, /* this rank calls nothing more, and waits until peers have taken its data */
    HKI_PARTING,  /* it has called the last barrier, or waits for acknowledgements instead */
    HKI_ALONE     /* a peer has gone before that barrier, which is no failure */
} hki_teardown;

/* The operations of a communicator. */
struct hki_tasks {
    hki_engine *engine;
    hki_poller *poller; /* NULL if no engine polls them */
    hki_routes *routes;
    hki_executor executor;
    uint64_t timeout_us;        /* of a task that has no limit of its own */
    hk_timeout_from timeout_from;
    hk_failure_scope scope;
    unsigned flags;             /* of hk_comm_set_flags */
    uint64_t stall_us;          /* after which a task that waits gets a warning */
    hki_stats *stats;           /* NULL unless statistics or a trace are wanted */
    uint64_t seq, history_hash; /* collectives issued; the fingerprint of all of them */
    const hk_request *shown;    /* the task whose wait the status block shows, or NULL */
    hki_channel channels[HKI_QUEUES];
    hk_request *first, *last; /* unfinished, in issue order */
    hk_request *free;
    hk_request fast_path[HKI_CHANNELS]; /* what hki_task_fast_path runs; never in a list */
    uint64_t unfinished;
    uint32_t calls;                       /* finished tasks whose callbacks have not returned */
    uint32_t local_ranks;                 /* ranks that share this one's caches, itself included */
    size_t cache_bytes;                   /* of the last-level cache that its buffers may fill */
    uint64_t operations, operation_bytes; /* finished without an error */
    hki_encoded encoded; /* of all operations; the sample is that of the last one */
    hki_cache cache;
    hki_ways ways;
    hki_site_hint site_hint;
    hki_p2p p2p;
    hki_dependencies dependencies;
    _Atomic bool aborted;
    hki_health health;     /* set only by hki_advance_health */
    hki_teardown teardown; /* set only by hki_advance_teardown */
    hki_fault fault;
    hki_comm_record record;
    size_t device_pool_bytes;
    struct hki_staging *staging; /* NULL until a call has GPU buffers */
    struct hki_watch *watch;     /* NULL unless it records another library's calls */
    hki_parallel parallel;
    hki_overtaking overtaking;
    uint64_t paused_seq;  /* collectives from this one on do not start; 0: none */
    bool is_unobserved;   /* the link probe's: no flight record or profiler sees its calls */
    uint64_t in_transit;  /* tasks that have yet to move to the bulk channel */
    uint8_t alternations; /* both: see hki_channel_choose */
};

/* To be called once `engine`, `routes`, `executor`, `timeout_us` and the cache's settings are set;
 * the rest is zero. false without memory. Close them in any case. */
bool hki_tasks_open(hki_tasks *);
void hki_tasks_close(hki_tasks *); /* its ports are closed */

/* A task that nobody else knows; NULL without memory. It ends in hki_task_submit or
 * hki_task_recycle. */
hk_request *hki_task_new(hki_tasks *, hki_task_kind);
/* A task for the collective of that entry, which is pinned. It has the communicator's time limit.
 * NULL without memory: the pin is gone too. */
hk_request *hki_collective_new(hki_tasks *, hki_entry *, const void *in, void *out, size_t in_bytes,
                               size_t out_bytes);
/* Its time limit, and the time until it is reported as stalled, begin now. */
static inline void hki_task_begin_time(hk_request *t, uint64_t now_us)
{
    t->issued_us = now_us;
    t->next_stall_us = now_us + t->tasks->stall_us;
}
/* Restarts the timeout of a task, and of a group's unfinished members, with a new value. */
void hki_task_set_timeout(hk_request *, uint64_t timeout_us, uint64_t now_us);
/* Puts a task in its queues: sequence, fingerprint and record are fixed here. A collective has its
 * entry, pinned and prepared. */
void hki_task_submit(hki_tasks *, hk_request *);
/* Runs a blocking collective on a communicator with nothing under way over memory alone: in the
 * caller's stack, for as long as a message may take. True: it is done. False: it has become a task
 * like any other, *task, to be waited for. The entry is pinned and prepared, and there is a task to
 * recycle. */
bool hki_task_fast_path(hki_tasks *, hki_entry *, const void *in, void *out, size_t in_bytes,
                        size_t out_bytes, hk_request **task);
/* Runs the channel's tasks in order as far as they go. May record a fault. */
void hki_task_run_channel(hki_tasks *, uint32_t channel);
/* The same after a submit, if a wait is about to follow: a small task only sends, and those behind
 * it wait to send together. */
void hki_task_post(hki_tasks *, hk_request *);
/* Takes a submitted task out of its lists and unpins its entry. Its callback is queued; without one
 * the task is settled at once. Nothing if it is finished already. */
void hki_task_finish(hk_request *, hk_status);
/* The communicator is broken: every unfinished task finishes with that status. */
void hki_tasks_fail(hki_tasks *, hk_status);
/* These two fail all collectives, or all sends and receives that name `rank`, which may be
 * HKI_ANY_RANK. hki_tasks_can_fail must allow it. */
#define HKI_ALL_COLLECTIVES (UINT32_MAX - 1) /* as `rank` of hki_tasks_can_fail */
void hki_tasks_fail_collectives(hki_tasks *, hk_status);
void hki_tasks_fail_peer(hki_tasks *, uint32_t rank, hk_status);
/* Returns whether those tasks can fail while the others continue. */
bool hki_tasks_can_fail(const hki_tasks *, uint32_t rank);
/* A finished task whose callback, if it has one, has returned. */
static inline bool hki_task_over(const hk_request *t) { return t->finished && !t->calling; }
/* The next unfinished task that is no group: the one list position that stays when this one is
 * finished, which may finish its group too. */
static inline hk_request *hki_task_next(const hk_request *t)
{
    hk_request *next = t->next;
    while (next && next->kind == HKI_TASK_GROUP)
        next = next->next;
    return next;
}
/* It is over: its event is recorded, and it goes where it came from unless a caller has a handle to
 * it. */
void hki_task_settle(hk_request *);
/* Nobody uses it any more: it is the next new one. */
static inline void hki_task_recycle(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    HKI_DEBUG_ASSERT(!t->calling && !t->pending && !t->after.each && t != tasks->free);
    t->next = tasks->free;
    tasks->free = t;
}
bool hki_tasks_use(const hki_tasks *, const void *memory,
                   size_t bytes);  /* Does any unfinished task? */
bool hki_task_clear(hk_request *); /* its events and those of earlier tasks have come, and none of
                                      these uses overlapping memory */
static inline bool hki_task_is_paused(const hk_request *t)
{
    return HKI_UNLIKELY(t->tasks->paused_seq) && t->kind == HKI_TASK_COLLECTIVE &&
           t->seq >= t->tasks->paused_seq;
}
/* Runs all channels. A run that stays blocked in line is handed over: from then on any of its steps
 * may go. */
void hki_task_pump(hki_tasks *);

/* Channels overtake each other: the last collective up to which all have finished. */
uint64_t hki_tasks_finished(const hki_tasks *);

/* Returns whether a call of this entry can finish while an earlier one waits for a late rank. */
static inline bool hki_may_overtake(const hki_tasks *tasks, const hki_entry *e)
{
    return e->decoupling || (!e->program.chunks && tasks->flags & HK_TOOL_GLOO_WAITS);
}
static inline hki_run_state hki_task_run_steps(hk_request *t)
{
    const uint32_t before = t->run.steps_done;
    const hki_run_state state = t->run.event ? hki_run_event(&t->run) : hki_run_inline(&t->run);
    if (t->run.steps_done != before) t->tasks->engine->progress++;
    return state;
}

static inline bool hki_is_broken(const hki_tasks *tasks) { return tasks->health == HKI_ALL_FAILED; }
/* Returns whether at least its collectives have failed. */
static inline bool hki_has_failed(const hki_tasks *tasks) { return tasks->health != HKI_WORKING; }
static inline void hki_advance_health(hki_tasks *tasks, hki_health health)
{
    if (health > tasks->health) tasks->health = health;
}
static inline void hki_advance_teardown(hki_tasks *tasks, hki_teardown teardown)
{
    if (teardown > tasks->teardown) tasks->teardown = teardown;
    hki_poller_activate(tasks->engine, tasks->poller);
}
/* Do tasks stand still, since the communicator is broken or is about to be? */
static inline bool hki_stopped(const hki_tasks *tasks)
{
    return hki_is_broken(tasks) || tasks->fault.status;
}
/* The first fault counts. The caller's caller breaks the communicator for it. */
static inline void hki_record_fault(hki_tasks *tasks, hk_status status, uint32_t culprit,
                                    const hk_request *task)
{
    if (hki_stopped(tasks)) return;
    tasks->fault = (hki_fault){.status = status, .culprit = culprit, .task = task};
}
/* Records that this rank cannot go on. The reason continues "rank 3 ", and outlives the fault. */
static inline void hki_record_own_fault(hki_tasks *tasks, const char *reason)
{
    if (!hki_stopped(tasks)) tasks->fault = (hki_fault){.status = HK_PEER_LOST, .reason = reason};
}

#endif
