/* SPDX-License-Identifier: Apache-2.0
 *
 * A communicator, and a task: one operation on its way. Internal to this room; the lock of
 * comm->engine guards all of it, except what is atomic.
 *
 * Collectives go round robin to HKI_CHANNELS channels, or on high-latency links as
 * hki_channel_choose says; in a channel one runs at a time, in order. Point-to-point has its own.
 * A task starts when it is first in its channel and nothing in task/dependency.h delays it. */
#ifndef HKI_COMM_H
#define HKI_COMM_H

#include "comm/peer_block.h"
#include "comm/stats.h"
#include "failure/failure.h"
#include "os/clock.h"
#include "os/os.h"
#include "secure/secret.h"
#include "task/input_copy.h"

/* hk_config and the environment, resolved. */
typedef struct hki_settings {
    uint64_t timeout_us, init_timeout_us, stall_us, pace;
    hk_timeout_from timeout_from;
    hk_failure_scope failure_scope;
    unsigned flags;      /* of hk_comm_set_flags */
    uint64_t silence_us; /* 0: none */
    uint32_t transport; /* see hki_transport_name */
    hki_executor executor;
    bool strict, relaxed, stats, is_silence_default;
    hki_copy_mode copies;
    hki_forced forced;
    hki_wire wire;
    uint64_t forced_hash;
    size_t slot_bytes, eager_limit; /* 0: chosen; off */
    uint32_t device_pool_log2, slots, sockets;
    hki_threads threads;
    hki_security security;
    hki_lossless lossless;
    char site[HKI_SITE_BYTES]; /* as given; empty: unset */
    bool unrecorded; /* for the library's own use: without statistics and traces */
} hki_settings;

/* A longer timeout may start at the first check, which saves reading the clock. */
#define HKI_COARSE_TIMEOUT_US 10000000
#define HKI_COMM_MAGIC 0x686b636f6d6d3031u

/* The last plain call of an operation: a call that repeats it, apart from pointers and counts,
 * needs no second look at its other arguments. */
typedef struct hki_memo {
    hki_entry *entry; /* NULL: none */
    uint64_t built;
    size_t count, in_bytes, out_bytes, own; /* own: offset of this rank's block when in place */
    hk_redop redop;
    int root, tag;
    hk_dtype dtype;
    bool in_place;
} hki_memo;

typedef struct hki_membership hki_membership;

struct hk_comm {
    uint64_t magic;
    hki_engine *engine;
    hki_poller poller;
    hki_settings settings;
    hki_routes routes;
    struct hki_peers *peer_block; /* counts the communicators that share routes.peers */
    bool fast_path; /* possible: memory alone, and nobody insists on the event-driven executor */
    hki_layout *layout, *old_layout, *model; /* the second precedes a link update; see siblings.h */
    struct hki_link_update *link_update;     /* NULL until the rates of its links are needed */
    hki_tasks tasks;
    hki_failure failure;
    hki_group *groups;
    hki_group *spare_group; /* for the next hk_group_start, or NULL */
    hki_memo memo[HKI_OPS];
    const size_t *host_arrays[4]; /* counts and displacements of the last vector variant */
    uint64_t splits;              /* this and `uses`: derived communicators */
    struct hki_use {
        struct hki_use *next;
        uint64_t key, uses;
    } * uses;
    hki_membership *membership; /* NULL until the first shrink or grow */
    bool replaced, recovered;   /* it may not be shrunk or grown again; it has a successor */
    bool has_admitted, lists_requests; /* hk_comm_admit was called; this rank reads its folder */
};

/* The members of a new communicator. All of them pass the same list and uid. */
typedef struct hki_members {
    hki_peers *block;
    const uint32_t *list; /* by rank: the index into block->peer. NULL: all peers, in order */
    uint32_t ranks, rank;
    uint64_t uid;
    bool isolated, is_subgroup; /* see hki_failure and hki_comm_set_model */
} hki_members;

static inline hk_comm *hki_comm_of(const hki_poller *p)
{
    return (hk_comm *)((uintptr_t)p - offsetof(hk_comm, poller));
}

/* Whose request this is. */
static inline hk_comm *hki_comm_of_request(const hk_request *t)
{
    return (hk_comm *)((uintptr_t)t->tasks - offsetof(hk_comm, tasks));
}

/* ---- comm.c */
/* Also reads the environment. Keeps no pointer. HK_INVALID with text. */
hk_status hki_settings_read(hki_settings *, const hk_config *, char error[160]);
/* Creates this rank's communicator, without communication; every constructor ends here. It takes
 * its own references to the engine and the peer block. Returns HK_OK, or HK_NO_MEMORY with text.
 * The lock is not held. */
hk_status hki_comm_create(hk_comm **, hki_engine *, const hki_settings *, const hki_members *,
                          char error[160]);
/* The lock is held, and the communicator is no poller of its engine any more. Its use of the
 * engine is the caller's again. */
void hki_comm_free(hk_comm *);
/* A call of this communicator: ranks, hosts, slots; the rest is to be filled in. */
static inline hki_call hki_comm_call(const hk_comm *comm)
{
    return (hki_call){.ranks = comm->routes.shape.ranks,
                      .rank = comm->routes.shape.rank,
                      .layout = comm->layout,
                      .slots = comm->routes.shape.slots};
}

/* ---- wire.c */
void hki_wire_log(const hk_comm *); /* on rank 0: what `auto` has come to */
/* Returns why `op` cannot use this format here. Or returns NULL, and sets the codec of `auto`. */
HKI_EXPORT const char *hki_wire_objection(const hk_comm *, hki_op, hki_wire *);
/* Sets the codec of a call that is described otherwise. asked: the call's own, or NULL. HK_INVALID,
 * HK_UNSUPPORTED with text. */
hk_status hki_wire_choose(hk_comm *, const char *asked, hki_wish, hki_call *);

/* ---- error.c: the sentence of a failure, kept per communicator and, without one, per thread. The
 * lock need not be held */
/* Returns the status. */
HKI_EXPORT hk_status hki_error(hk_comm *, hk_status, const char *format, ...)
    __attribute__((cold, format(printf, 3, 4)));
const char *hki_last_error(const hk_comm *); /* as hk_last_error */
HKI_EXPORT void hki_error_forget(const hk_comm *);      /* the calling thread's last error on it */
/* Makes the loss of `peer` the error of a send or receive, on a communicator that is not broken.
 * Returns the status. The lock is held. */
hk_status hki_error_lost_peer(hk_comm *, const hki_signature *, uint64_t seq, uint32_t peer);
/* What is wrong with it, as a status and a sentence. */
HKI_EXPORT hk_status hki_comm_unusable(const hk_comm *);
/* A usable communicator of this process? Otherwise the status to return. */
static inline hk_status hki_comm_usable(const hk_comm *comm)
{
    if (HKI_LIKELY(comm && comm->magic == HKI_COMM_MAGIC &&
                   comm->engine->generation == hki_fork_generation()))
        return HK_OK;
    return hki_comm_unusable(comm);
}

/* ---- comm.c: does what can be done now; true if anything moved. The lock is held. May finish and
 * recycle tasks, and break the communicator */
bool hki_comm_pump(hk_comm *);

/* ---- Failures; the lock is held, and tasks may be finished and recycled by these calls */
/* To be called after everything that runs tasks: breaks the communicator if they met a fault. */
static inline void hki_comm_handle_fault(hk_comm *comm)
{
    if (HKI_UNLIKELY(comm->tasks.fault.status))
        hki_failure_handle(&comm->failure, &comm->tasks, hki_now_us());
}
/* Checks time limits, dead peers and failures that other ranks reported. */
static inline void hki_comm_check(hk_comm *comm, uint64_t now_us)
{
    comm->failure.clock_offset_us = hki_clock_offset_us();
    if (HKI_UNLIKELY(hki_has_failed(&comm->tasks)))
        hki_failure_check_peers(&comm->failure, &comm->tasks, now_us);
    hki_failure_check(&comm->failure, &comm->tasks, now_us);
    if (comm->tasks.first) hki_failure_record_wait(&comm->failure, &comm->tasks, now_us);
}
/* HK_OK, or why it can run no collectives. */
static inline hk_status hki_comm_status(const hk_comm *comm)
{
    return HKI_UNLIKELY(hki_has_failed(&comm->tasks)) ? (hk_status)comm->failure.report.status
                                                      : HK_OK;
}
/* The same before a call. Every 16th also looks at the other ranks, which costs a load or two for
 * each, and a system call with TCP. */
static inline hk_status hki_comm_poll_failure(hk_comm *comm, uint64_t calls)
{
    const bool look = calls % 16 == 0 ||
                      atomic_load_explicit(&comm->tasks.aborted, memory_order_relaxed);
    if (HKI_UNLIKELY(look && !hki_is_broken(&comm->tasks) && hki_failure_alarmed(&comm->tasks)))
        hki_comm_check(comm, hki_now_us());
    if (HKI_UNLIKELY(hki_has_failed(&comm->tasks))) hki_error_forget(comm);
    return hki_comm_status(comm);
}
/* Does anything that can still be sent wait for room in the kernel's buffers? */
static inline bool hki_comm_unsent(const hk_comm *comm)
{
    return !hki_is_broken(&comm->tasks) && hki_routes_queued_for(&comm->routes) != UINT32_MAX;
}

/* ---- wait.c; the lock is held before and after, but not all the time between */
/* The status of a request that is over; the request is NULL then. */
hk_status hki_request_collect(hk_request **);
/* hk_wait_for: the request's status, or HK_WAIT_EXPIRED. */
hk_status hki_request_wait(hk_request **, uint64_t give_up_us);
/* Waits for the task of a blocking call, and returns its status. */
hk_status hki_request_block(hk_request *);

/* ---- issue.c and group.c; the lock is held */
/* Where the open group of the calling thread is kept; NULL is kept there if it has none. */
hki_group **hki_group_at(hk_comm *);
/* A task that is not to be: nothing of it was sent, and it is gone. Returns status. */
hk_status hki_refuse(hk_request *, hk_status);
/* Takes over from validated options what is done with its task; on failure the task is gone. */
hk_status hki_issue_with(hk_request *, const hk_options *);
/* Prepares a new task for GPU buffers. A send or receive has no call; a collective has options. On
 * failure the task is gone. */
hk_status hki_stage(hk_comm *, hk_request *, const hki_call *, hki_wish, const hki_location *,
                    const hk_options *);
/* Common end of every public operation: into the open group, or submitted and, without a place for
 * the request, waited for. On failure the task is gone. */
hk_status hki_issue(hk_comm *, hk_request *, hk_request **);
/* Issues a valid send or receive, after hki_comm_poll_failure. NULL means an exact length, and for
 * `gpu` host memory. */
hk_status hki_issue_p2p(hk_comm *, const hki_signature *, const void *in, void *out,
                        const hki_recv_max *, const hki_location *gpu, const hk_options *,
                        hk_request **);
/* Implement hk_group_start and hk_group_end. */
hk_status hki_group_start(hk_comm *);
hk_status hki_group_end(hk_comm *, hk_request **);

/* Issues an unrooted, out-of-place collective for the library. The second locks, and blocks. */
hk_status hki_comm_issue(hk_comm *, hki_op, const void *in, void *out, size_t count, hk_dtype,
                         hk_redop, hk_request **);
hk_status hki_comm_collective(hk_comm *, hki_op, const void *in, void *out, size_t count, hk_dtype,
                              hk_redop);

#endif
