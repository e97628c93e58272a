/* SPDX-License-Identifier: Apache-2.0
 * The state of one task, which callers hold as their hk_request. task.h has its life cycle. */
#ifndef HKI_REQUEST_H
#define HKI_REQUEST_H

#include "engine/engine.h"
#include "task/event.h"
#include "task/plan_cache.h"
#include "task/p2p/send_recv.h"
#include "task/task_record.h"

typedef enum hki_task_kind {
    HKI_TASK_COLLECTIVE,
    HKI_TASK_SEND,
    HKI_TASK_RECV,
    HKI_TASK_GROUP
} hki_task_kind;
#define HKI_CHANNELS 2          /* to which collectives are assigned */
#define HKI_QUEUES 3            /* these and HKI_OVERTAKING_CHANNEL */
#define HKI_ANY_RANK UINT32_MAX /* the peer of a receive that takes a message from anybody */

/* How far a collective has come that changes its channel: see channel.c. */
typedef enum __attribute__((packed)) hki_transit {
    HKI_ONE_CHANNEL,
    HKI_FIRST_ROUND,
    HKI_SECOND_ROUND,
    HKI_IN_TRANSIT /* it only keeps its place behind first rounds, and then runs whole */
} hki_transit;

/* A call of another library (task/watch.h). Whether its stream has reached a queued one is not
 * known. It has no `run`, and uses the fields of a send. */
enum { HKI_NOT_WATCHED, HKI_WATCHED_RUNNING, HKI_WATCHED_QUEUED, HKI_WATCHED_BEHIND };

struct hk_request {
    struct hk_request *next,
        *prev;                  /* unfinished tasks of the communicator in issue order; free list */
    struct hk_request *queue;   /* next in its channel, send queue or `blocked` list */
    struct hk_request *blocked; /* sends and receives that wait for its buffers */
    struct hk_request *group;
    uint32_t pending; /* a group's members that are not over: it is finished by the last */
    uint8_t kind, channel;
    bool started, finished, held; /* held: the caller has a handle to it */
    bool sends_first;             /* it has begun to send before the channel was its own */
    bool calling;                 /* finished, and its callback has not returned */
    bool is_split;                /* it runs in parts: see task/parallel.h */
    hki_transit transit;
    bool is_independent : 1; /* see HK_TOOL_INDEPENDENT_MESSAGES */
    bool owns_input : 1;     /* `in` is a copy: see input_copy.h */
    bool holds_back : 1;     /* see hk_tool_request_holds_back */
    bool is_scattered : 1;   /* see hki_task_range */
    uint8_t watched : 2;
    bool is_awaited : 1, is_blocking : 1; /* if watched: a future or stream waits; a thread does */
    uint16_t origin;                      /* see base/origin.h */
    hk_status status;
    const hki_signature *signature;
    hki_after_list after;
    hk_event *event; /* recorded when it is over, or NULL */
    void (*done)(void *arg, hk_status status);
    hki_entry *entry;
    const uint8_t *in;
    uint8_t *out;
    size_t in_bytes, out_bytes; /* extents of the buffers, for overlap */
    float *residual;            /* as hk_options */
    int *source; /* of a receive: where the caller wants to read whom it matched, or NULL */
    struct hki_staged *staged;     /* NULL unless its buffers are on a GPU */
    struct hki_permuted *permuted; /* NULL unless its elements are in another order */
    uint64_t issued_us, next_stall_us;
    uint32_t stalls;
    _Atomic uint32_t sleeper; /* see hki_completion */
    hki_tasks *tasks;         /* the fields before this one are zero in a new task */
    uint64_t timeout_us;
    uint64_t order; /* of submission, among all tasks of the communicator */
    uint64_t seq, fingerprint;
    void *done_arg;
    hki_callback callback;
    uint64_t built; /* hki_task_fast_path: of the entry that the run is ready for */
    union {
        hki_run run; /* of a collective */
        struct {
            hki_tree_node match_node, ready_node; /* of a send or receive: see hki_p2p */
            hki_signature own_signature;
            hki_transfer transfer;
            hki_recv_max max;
            hki_p2p_state p2p;
            uint32_t peer, id;
            int32_t tag;
            uint64_t erred_us; /* when a watched call failed; 0: it has not */
        };
    };
    hki_tree_node in_node, out_node; /* see hki_dependencies */
    hki_op_record record;
};
_Static_assert(sizeof(hk_request) <= 11 * HKI_LINE, "programs keep many thousands in flight");

typedef struct hki_memory_range {
    const uint8_t *at;
    size_t bytes;
} hki_memory_range;

/* Returns the number of ranges of memory that a task's HKI_IN or HKI_OUT consists of. */
static inline uint32_t hki_task_ranges(const hk_request *t, unsigned buf)
{
    return HKI_UNLIKELY(t->is_scattered) ? t->entry->plan.blocks[buf].n : 1;
}

/* Returns one of them. A scattered call has one for each block, and in_bytes and out_bytes are
 * their sums. */
static inline hki_memory_range hki_task_range(const hk_request *t, unsigned buf, uint32_t i)
{
    const uint8_t *base = buf == HKI_IN ? t->in : t->out;
    const size_t bytes = buf == HKI_IN ? t->in_bytes : t->out_bytes;
    if (HKI_LIKELY(!t->is_scattered) || !bytes) return (hki_memory_range){base, bytes};
    const hki_blocks *blocks = &t->entry->plan.blocks[buf];
    const size_t elem_bytes = t->entry->program.elem_bytes;
    return (hki_memory_range){base + blocks->off[i] * elem_bytes, blocks->len[i] * elem_bytes};
}

/* Returns what a collective runs on its present channel. */
static inline const hki_program *hki_task_program(const hk_request *t)
{
    if (HKI_LIKELY(!t->transit)) return &t->entry->program;
    return &t->entry->rounds[t->transit - HKI_FIRST_ROUND].program;
}

/* Returns a collective's number of steps, for reports. */
static inline uint32_t hki_task_steps(const hk_request *t)
{
    if (t->watched) return 1;
    const hki_round *tree = t->entry->tree;
    const bool took_tree = tree && t->started && t->run.program == &tree->program;
    const hki_program *g = took_tree ? &tree->program : &t->entry->program;
    return g->chunks * g->plan->nsteps;
}

#endif
