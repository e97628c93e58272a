/* SPDX-License-Identifier: Apache-2.0
 *
 * Operations on GPU buffers, staged through a pool of pinned host memory. Such an operation is one
 * task like any other, but its `in` and `out` are device addresses, which only the driver reads.
 *
 * The call records an event on the caller's stream, and no copy is queued until that event has
 * been reached. So the copy streams never wait for the program: a late stream delays only its own
 * operations, and every queued copy ends soon. Events are polled, because a host function would
 * never run after a GPU error.
 *
 * The engine's lock is held in all functions. A driver error after the call becomes a fault.
 *
 * A staged collective is one task that runs an ordinary plan per staging chunk, so algorithms
 * and transports know nothing of GPUs. The executor's own chunks are too short for efficient
 * copies. Peers and RDMA read the pool in place. Exact reductions stay on the CPU: behind a
 * network, each byte crosses the bus anyway. Codecs run on the GPU: see staging_codec.h. Limit: the
 * CPU cannot run ahead of an operation's last copy.
 *
 * Managed memory is staged like device memory in two cases. Either the call's other buffer is
 * device memory, or the call has a stream other than NULL and no host buffer. Otherwise the CPU
 * accesses it directly, as it does pinned memory. Both then count as host memory, so other ranks
 * may pass any host memory.
 *
 * A staging chunk is 1/16 of the pool. If the driver refuses to pin the pool, copies block,
 * which holds up the process's other communicators too.
 *
 * hk_comm_destroy waits a few seconds for the copies of a failed operation and for the driver.
 * After that, it leaves the pool mapped until the process ends. The PyTorch backend never frees
 * the memory of tensors that such copies use.
 *
 * The pool's size does not depend on message sizes or the number of GPUs. An unpinned pool
 * causes one warning. After HK_SYSTEM, nothing was sent. HK_PEER_LOST names the rank and the
 * driver's error, and HK_TIMEOUT names, on all ranks, the one whose stream hangs. A waiting
 * thread polls the events at intervals of up to 0.5 ms.
 *
 * A failed operation waits up to 1 s for its queued copies. */
#ifndef HKI_STAGING_H
#define HKI_STAGING_H

#include "algo/sum_tree.h"
#include "device/pinning.h"
#include "task/task.h"

#define HKI_WINDOW_BUFFERS 6 /* per channel, each 1/16 of the pool */
#define HKI_P2P_BUFFERS 8    /* per direction, each 1/64 of the pool */
#define HKI_POOL_BUFFERS (HKI_CHANNELS * HKI_WINDOW_BUFFERS + HKI_DIRECTIONS * HKI_P2P_BUFFERS)

/* What a communicator has on one GPU or context. An event serves only its own context's streams. */
typedef struct hki_staging_device {
    struct hki_staging_device *next;
    hki_gpu gpu;
    void *buffer_events[HKI_POOL_BUFFERS];
    void *idle_events[HKI_DIRECTIONS]; /* behind the copies of failed operations */
    bool busy[HKI_DIRECTIONS];         /* such copies were still in flight */
    hki_pinning *loading;              /* of the kernels, from the first call that needs them */
    struct hki_staged *free;
} hki_staging_device;

typedef struct hki_pinned_buffer {
    uint8_t *host;
    int index;
    void *event; /* follows its last copy: that device's buffer_events[index] */
    /* Point-to-point only. */
    hk_request *owner;    /* NULL: it is free */
    size_t offset, bytes; /* the part of the owner's message that it holds */
    bool copying;
} hki_pinned_buffer;

/* The state of a collective. Its windows are copied to the host, run and copied back, in order. */
typedef struct hki_windows {
    hki_call call; /* the whole call, whose count arrays are the copies in `arrays` */
    hki_wish wish;
    hki_signature signature;
    size_t width;   /* elements of each block in one window */
    size_t total;   /* windows */
    size_t fetched; /* windows whose copy to the host is queued */
    size_t ran;     /* windows whose run has ended, and whose copy to the device is queued */
    size_t retired; /* windows whose buffers are free again */
    bool running;   /* the task's run is in progress */
    bool compares;  /* the run that compares counts has yet to end */
    /* With a codec on the GPU; otherwise `whole` is NULL. */
    hki_entry *whole; /* the call's plan for host memory, pinned. Only its blocks are used */
    hki_sum_tree tree;
    uint32_t exchanges; /* of each window */
    size_t exchanged;   /* of all windows so far */
    size_t table_bytes;
} hki_windows;

/* Returns the elements that a block of this length has in window k. */
static inline size_t hki_window_length(const hki_windows *w, size_t length, size_t k)
{
    return hki_min(length - hki_min(length, k * w->width), w->width);
}

/* The state of a send or receive. */
typedef struct hki_stream_transfer {
    size_t staged; /* bytes that were given a pinned buffer */
    bool received; /* the whole message has arrived */
    /* Payload that has arrived but found no pinned buffer, in `backlog`. */
    size_t backlog_begin, backlog_end;
} hki_stream_transfer;

/* What a task on GPU buffers has besides. Recycled with its event and its memory. */
typedef struct hki_staged {
    struct hki_staged *next; /* in the free list or in `polled` */
    hk_request *task;
    hki_staging_device *device;
    void *stream, *event; /* the caller's stream, and the event that the call recorded on it */
    uint64_t record;      /* the position of that event among the communicator's */
    bool queried, ready;  /* that event has been queried; it is reached and the pool is usable */
    bool polled;
    bool host_access;        /* see hki_location */
    size_t *arrays;          /* 4 * ranks entries, or NULL */
    hki_block_owner *owners; /* of the blocks of `windows.whole` */
    uint32_t owners_capacity;
    hki_store backlog;
    union {
        hki_windows windows;
        hki_stream_transfer transfer;
    };
} hki_staged;

/* Allocates `arrays` for the call in `windows`. Returns false without memory. */
static inline bool hki_staged_arrays(hki_staged *op)
{
    if (!op->arrays) op->arrays = hki_alloc(sizeof *op->arrays * 4 * op->windows.call.ranks);
    return op->arrays;
}

/* Per communicator, from its first call on GPU buffers. */
typedef struct hki_staging {
    hki_staging_device *devices; /* the first one pins the pool */
    uint8_t *pool;               /* shared by all of them */
    hki_pinning *pinning;
    uint64_t pin_deadline_us; /* after it, copies no longer wait for the pinning */
    bool abandoned;           /* the driver or a peer may use the pool after the communicator */
    size_t window_bytes, p2p_bytes;
    hki_pinned_buffer windows[HKI_CHANNELS][HKI_WINDOW_BUFFERS];
    hki_pinned_buffer p2p[HKI_DIRECTIONS][HKI_P2P_BUFFERS];
    size_t *counts;   /* 2 * ranks entries: those of the window that is being planned */
    uint64_t open;    /* tasks that use it */
    uint64_t records; /* events that calls have recorded */
    hki_staged *polled, **polled_end; /* sends and receives that wait for the GPU, oldest first */
    char reason[HKI_GPU_TEXT + 20];   /* of a fault */
} hki_staging;

/* ---- staging.c */
/* Makes a new task one on GPU buffers, and records its event on `stream`. After an error, which
 * `error` describes, the caller refuses the task. */
hk_status hki_staging_attach(hk_request *, const hki_location *, void *stream, char error[160]);
/* For a collective with `host_access`: returns whether its stream has reached the call. The task is
 * then detached, and runs on host memory. */
bool hki_staging_poll_stream(hk_request *);
/* Gives back what a finished or refused task holds. */
void hki_staging_detach(hk_request *);
/* Waits briefly for all queued copies, so that none touches the buffers of a failed task. */
void hki_staging_flush(hki_tasks *);
/* Returns whether copies that a flush gave up on may still be queued. */
bool hki_staging_busy(hki_tasks *);
/* Precedes hki_staging_close. Drops the lock, and waits for the GPU with a timeout. No other thread
 * may use these tasks any more. */
void hki_staging_unpin(hki_tasks *);
void hki_staging_close(hki_tasks *);
/* Returns whether copies may use the pool. If not, the engine polls again soon. */
bool hki_staging_pool_ready(hki_tasks *);
/* Starts to load the kernels on this task's GPU, unless an earlier call has. */
hk_status hki_staging_load_kernels(const hk_request *, char error[160]);
/* Returns whether they are loaded. If not, the engine polls again soon, or has a fault. */
bool hki_staging_kernels_ready(const hk_request *);
/* Records a fault for the driver's last error on this task's GPU. Returns false. */
bool hki_staging_fail(const hk_request *);
/* Records a buffer's event behind the copies queued so far. Returns false after a fault. */
bool hki_staging_mark(const hk_request *, hki_pinned_buffer *, hki_direction);

/* Returns whether the GPU has reached the event. If not, the engine polls again soon. */
static inline bool hki_staging_reached(const hk_request *t, void *event)
{
    hki_tasks *tasks = t->tasks;
    bool finished;
    if (!hki_gpu_query(&t->staged->device->gpu, event, &finished)) return hki_staging_fail(t);
    tasks->engine->polls |= !finished;
    tasks->engine->progress += finished;
    return finished;
}

/* ---- staging_collective.c */
/* Gives an attached task the signature and first plan of a valid call. Errors are as above. */
hk_status hki_staging_plan(hk_request *, const hki_call *, hki_wish, const hk_options *,
                           char error[160]);
/* Makes progress on a collective that has its channel. HKI_RUN_FAILED is for a failed run only. */
hki_run_state hki_staging_run(hk_request *);

/* ---- staging_p2p.c */
/* Returns whether a send or receive may use its buffer. If not, it is polled until it may.
 * One with `host_access` is then detached. */
bool hki_staging_may_start(hk_request *);
/* Returns a send's payload from `transfer.moved` on, and limits *bytes to what is there. Returns
 * NULL while it is being copied. */
const uint8_t *hki_staging_payload(hk_request *, size_t *bytes);
/* Returns whether a receive should be given these bytes now. If not, it will have room soon. */
bool hki_staging_has_room(hk_request *, size_t bytes);
/* Takes the next bytes of a receive's message. */
void hki_staging_receive(hk_request *, const uint8_t *data, size_t bytes);
/* Notes that a receive has its whole message. It is polled until that is in device memory. */
void hki_staging_end_receive(hk_request *);
/* Makes progress on what is polled. Returns the tasks that may start or finish now, linked by
 * `queue`. */
hk_request *hki_staging_poll(hki_tasks *);

#endif
