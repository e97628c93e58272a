/* SPDX-License-Identifier: Apache-2.0
 *
 * hocket: collective communication. docs/reference/api.md explains each call.
 *
 * A *communicator* joins several *ranks*. A rank is one process, or one thread
 * (hk_comm_create_local). In an operation such as all_reduce, the ranks exchange or combine
 * `count` elements of one type.
 *
 *     hk_comm *comm;
 *     hk_comm_create_env(&comm, NULL);     // the launcher says which rank this is
 *     hk_all_reduce(x, x, 1000, HK_F32, HK_SUM, comm, NULL, NULL);  // x: the sum, on every rank
 *     hk_comm_destroy(comm);
 *
 * Rules for all calls
 *   - You must call the operations in the same order on every rank.
 *   - Counts are numbers of elements (size_t), never bytes. A buffer must be aligned for its
 *     element type.
 *   - Buffers are in host memory or, experimentally, in that of a CUDA GPU: see hk_options.stream
 *     and docs/guides/gpu.md. Calls on managed and pinned memory follow that stream too.
 *   - If `request` is NULL, the call blocks until the operation has finished. Otherwise it returns
 *     at once, and the operation owns its buffers and count arrays until the request has finished.
 *   - If an operation uses the buffers of an earlier unfinished one on the same communicator, it
 *     starts after that one has finished.
 *   - A negative status is an error. hk_breaks(status) says whether it broke the communicator.
 *     hk_last_error(comm) returns the message: rank, operation, cause and remedy.
 *   - Several threads may use one communicator. Their calls take turns.
 *   - A child of fork() must not use the communicators of its parent (HK_FORKED).
 *
 * Numbers: f16 and bf16 are added in f32. AVG is the sum times 1/ranks, rounded once; for integers
 * it truncates toward zero. Its sum is widened for integers and f16; for bf16, f32 and f64 it can
 * overflow to infinity. SUM and PROD of integers wrap around. MIN and MAX return NaN if any
 * operand is NaN. All ranks get the same bits. */
#ifndef HOCKET_HOCKET_H
#define HOCKET_HOCKET_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define HK_API __attribute__((visibility("default")))

#define HK_VERSION_MAJOR 0
#define HK_VERSION_MINOR 10
#define HK_VERSION_PATCH 0
#define HK_VERSION (HK_VERSION_MAJOR * 10000 + HK_VERSION_MINOR * 100 + HK_VERSION_PATCH)

/* ---- Status */

typedef enum hk_status {
    HK_OK = 0,
    /* After these errors the communicator still works. */
    HK_INVALID = -1,      /* an argument is wrong; hk_last_error names it */
    HK_UNSUPPORTED = -2,  /* this build or algorithm cannot do this call */
    HK_NO_MEMORY = -3,    /* an allocation failed before the operation started */
    HK_WAIT_EXPIRED = -4, /* the limit of hk_wait_for or hk_run passed; the operation continues */
    HK_FORKED = -5,       /* used in a child of fork() */
    HK_SYSTEM = -6,       /* a system call failed before the operation started */
    HK_BOOT = -7,         /* the ranks could not meet; no communicator was created */
    /* These errors break the communicator. Every later call on it returns the first cause. */
    HK_TIMEOUT = -20,   /* the operation's time limit passed */
    HK_MISMATCH = -21,  /* ranks called different operations */
    HK_PEER_LOST = -22, /* a rank died, or was silent beyond the heartbeat timeout */
    HK_PEER_LEFT = -23, /* a rank destroyed its communicator while others still needed it */
    HK_ABORTED = -24,   /* hk_comm_abort was called, or an event failed */
    HK_CORRUPT = -25,   /* another rank sent invalid data */
    HK_NO_QUORUM = -26  /* hk_comm_shrink: too few ranks are left, or they have excluded this one */
} hk_status;

/* Return the name of a status ("HK_TIMEOUT") and its meaning, as static strings. */
HK_API const char *hk_status_name(hk_status status);
HK_API const char *hk_status_string(hk_status status);
/* Returns 1 if this error broke the communicator (destroy it), and 0 if it still works. */
HK_API int hk_breaks(hk_status status);
HK_API int hk_version(void);

/* ---- Types and reductions */

typedef enum hk_dtype {
    HK_I8,
    HK_U8,
    HK_I16,
    HK_U16,
    HK_I32,
    HK_U32,
    HK_I64,
    HK_U64,
    HK_F16,
    HK_BF16,
    HK_F32,
    HK_F64,
    HK_DTYPES
} hk_dtype;

HK_API size_t hk_dtype_size(hk_dtype dtype);      /* bytes of one element; 0 if unknown */
HK_API const char *hk_dtype_name(hk_dtype dtype); /* "f32" */

/* A reduction: one of the constants below, or a handle from hk_op_premul_sum or hk_op_create. BAND,
 * BOR and BXOR are for integers only.
 * The type is a pointer, and its values differ from those of hk_dtype. So the compiler warns if you
 * exchange the two arguments, and a call from another language returns HK_INVALID. */
typedef const struct hk_reduction *hk_redop;
#define HK_REDOP(n) ((hk_redop)(uintptr_t)(256 + (n))) /* n in [0, HK_REDOPS) */
#define HK_SUM HK_REDOP(0)
#define HK_PROD HK_REDOP(1)
#define HK_MIN HK_REDOP(2)
#define HK_MAX HK_REDOP(3)
#define HK_AVG HK_REDOP(4)
#define HK_BAND HK_REDOP(5)
#define HK_BOR HK_REDOP(6)
#define HK_BXOR HK_REDOP(7)
#define HK_REDOPS 8

HK_API const char *hk_redop_name(hk_redop op); /* "sum"; "custom" for a handle */

/* Computes acc[i] = acc[i] (op) src[i] for i in [0, count), where acc holds the values of lower
 * ranks. It must be associative. Any thread that makes progress may call it. It must not call
 * hocket. */
typedef void (*hk_op_fn)(void *acc, const void *src, size_t count, hk_dtype dtype, void *arg);

/* Creates your own reduction. If `commutes` is 0, only algorithms that combine in rank order use
 * it. The handle belongs to this process. Create the same reductions in the same order on every
 * rank: hocket compares `commutes` and the number of the call (for ranks that are threads: `fn`),
 * and returns HK_MISMATCH if they differ. It cannot compare what the functions compute. Free the
 * handle when no operation uses it any more. */
HK_API hk_status hk_op_create(hk_op_fn fn, void *arg, int commutes, hk_redop *op);
/* Creates a sum that is then multiplied by `scalar` and rounded once. `scalar` must be the same on
 * every rank. Floating-point types only. */
HK_API hk_status hk_op_premul_sum(double scalar, hk_redop *op);
HK_API hk_status hk_op_free(hk_redop op);

/* ---- Communicators */

typedef struct hk_comm hk_comm;
typedef struct hk_request hk_request;
typedef struct hk_event hk_event;
typedef struct hk_id {
    char bytes[128];
} hk_id;

/* Settings of a communicator. Zero means the default. Start from HK_CONFIG_INIT: then fields that a
 * later version adds have their defaults too. */
typedef struct hk_config {
    size_t size;              /* sizeof(hk_config) */
    uint64_t timeout_us;      /* time limit of each operation; default 5 min, HOCKET_TIMEOUT */
    uint64_t init_timeout_us; /* time limit for creating it; default 30 s, HOCKET_INIT_TIMEOUT */
    const char *transport; /* "auto" (shared memory within a host, TCP between hosts), "shm", "tcp",
                              "ib" (RDMA); HOCKET_TRANSPORT */
    const char *algorithm; /* forced algorithm, "ring" or "all_reduce:ring,broadcast:binomial";
                              HOCKET_ALGO */
    const char *executor;  /* "auto", "inline", "event"; HOCKET_EXECUTOR */
    const char *determinism; /* "run" (default: same calls, same bits), "strict" (independent of
                                algorithm and transport) or "relaxed" (measured rates and round
                                trips may change the bits) */
    const char *wire; /* how sums of 64 KiB and more travel between hosts: "off" (default: as they
                         are), "auto" or a wire format (docs/guides/slow-networks.md); HOCKET_WIRE.
                         It also quantizes averaged weights, which can stop learning */
    /* Fail-fast: a rank that is stopped or unreachable for this long fails the operations that need
     * it. UINT64_MAX: off, so only timeout_us ends them. Default off, HOCKET_HEARTBEAT_TIMEOUT. */
    uint64_t heartbeat_timeout_us;
    /* A send of up to this many bytes (at most 1 MiB) completes once it is buffered: see hk_send.
     * The same on all ranks. Default off, HOCKET_EAGER_LIMIT. */
    size_t eager_limit;
    /* The name of this host's rack or zone, "auto" or "off". With it, sums cross the links between
     * sites once, and their bits depend on the sites. All ranks set it, or none. HOCKET_SITE. */
    const char *site;
} hk_config;
#define HK_CONFIG_INIT                                                                             \
    {                                                                                              \
        sizeof(hk_config), 0, 0, NULL, NULL, NULL, NULL, NULL, 0, 0, NULL                          \
    }

/* Creates an id. One rank calls it and sends the id to the others by any means. Then all ranks call
 * hk_comm_create, also the process that created the id: the others connect to it. Each communicator
 * needs its own id. */
HK_API hk_status hk_id_create(hk_id *id);
/* Creates a communicator. It returns when all ranks have called it, or after init_timeout_us. On
 * failure *comm is NULL, and hk_last_error(NULL) says why. HK_PEER_LOST: the process that created
 * the id has ended. */
HK_API hk_status hk_comm_create(hk_comm **comm, int ranks, int rank, const hk_id *id,
                                const hk_config *config);
/* Does the same, and reads rank, number of ranks and rendezvous address from the environment, which
 * hocket run, torchrun, srun and mpirun set: docs/reference/launchers.md. */
HK_API hk_status hk_comm_create_env(hk_comm **comm, const hk_config *config);
/* An out-of-band all-gather, such as MPI_Allgather: blocks until `recv` (ranks * bytes) holds every
 * rank's `send` (bytes), in rank order. Returns 0, or any other number on failure. */
typedef int (*hk_oob_all_gather_fn)(const void *send, void *recv, size_t bytes, void *arg);
/* Creates a communicator by calling `all_gather`, on this thread and equally often on all ranks.
 * If one rank cannot start or join, all ranks fail and name it. The callback carries the job's key,
 * and needs its own timeout. For MPI, use hk_comm_create_mpi of <hocket/mpi.h>. */
HK_API hk_status hk_comm_create_oob(hk_comm **comm, int ranks, int rank,
                                    hk_oob_all_gather_fn all_gather, void *arg,
                                    const hk_config *config);
/* Sets the calling thread's hk_last_error(NULL) to `message` and returns `status`. Lets a wrapper
 * such as <hocket/mpi.h> report its own errors. */
HK_API hk_status hk_set_last_error(hk_status status, const char *message);
/* Create n ranks in this process. comms[r] belongs to rank r, which needs its own thread. */
HK_API hk_status hk_comm_create_local(hk_comm **comms, int n);
HK_API hk_status hk_comm_create_local_config(hk_comm **comms, int n, const hk_config *config);

/* All ranks of `parent` call these two. hk_comm_split: ranks with the same color (>= 0) form a
 * communicator, ordered by key and then by rank in `parent`. Color -1 returns NULL. */
HK_API hk_status hk_comm_split(hk_comm *parent, int color, int key, hk_comm **comm);
HK_API hk_status hk_comm_dup(hk_comm *parent, hk_comm **comm);
/* Creates a communicator of some ranks of `parent`. Only they call it, with the same list:
 * ranks[i] becomes rank i. Groups that differ in members or tag may be created in any order. The
 * call sends nothing; ranks connect when they first use the group. */
HK_API hk_status hk_comm_create_group(hk_comm *parent, const int *ranks, int n, int tag,
                                      hk_comm **comm);

/* What the ranks of a shrunk communicator have agreed on. Start from HK_AGREEMENT_INIT. */
typedef struct hk_agreement {
    size_t size;          /* sizeof(hk_agreement) */
    uint64_t least, most; /* the lowest and the highest `step` */
    int newest;           /* the first rank of the new communicator whose step is `most` */
    int *old_ranks; /* NULL, or room for the old size. Gets each new rank's rank in the old one */
} hk_agreement;
#define HK_AGREEMENT_INIT                                                                          \
    {                                                                                              \
        sizeof(hk_agreement), 0, 0, 0, NULL                                                        \
    }

/* Creates a communicator of the ranks of `comm` that survive a failure, in the same order: see
 * docs/guides/recovery.md. All survivors call it, with the number of steps that they have
 * completed. It aborts `comm` if that still works, and hk_comm_abort(comm) cancels it. Destroy
 * `comm` afterwards. `agreement` may be NULL. On failure *newcomm is NULL, and hk_last_error(NULL)
 * says why. */
HK_API hk_status hk_comm_shrink(hk_comm *comm, uint64_t step, hk_comm **newcomm,
                                hk_agreement *agreement);
/* Creates a communicator of `ranks` ranks: the members of `comm`, then new ones. A member passes
 * rank -1, and `id` may be NULL on all members but one. A new rank passes NULL for `comm`.
 * Members keep their settings, and take only init_timeout_us from `config`.
 * HK_OK: destroy `comm` and use *newcomm, whose first call fails if a rank has died meanwhile.
 * Otherwise hk_last_error(NULL) says why, and `comm` still works unless hk_breaks(status). */
HK_API hk_status hk_comm_grow(hk_comm *comm, int ranks, const hk_id *id, int rank,
                              hk_comm **newcomm, const hk_config *config);
/* Admits processes that wait in hk_comm_create_env with HOCKET_JOIN=1, up to a size of `max_ranks`:
 * see docs/guides/recovery-launch.md. All ranks call it between steps. It returns as hk_comm_grow,
 * but with HK_OK and *newcomm NULL if nobody joined. It does not communicate if `comm` is full or
 * HOCKET_JOIN_DIR is unset. Like hk_comm_shrink, it makes the default heartbeat timeout 10 s. */
HK_API hk_status hk_comm_admit(hk_comm *comm, int max_ranks, hk_comm **newcomm);

/* Waits, within the time limit, until the other ranks have received what this rank sent, and then
 * up to half a second for them to call it too: so it finds out if they made other calls. Then it
 * frees the communicator, also a broken one, of which hk_last_error(NULL) then says why it broke.
 * NULL is allowed. */
HK_API hk_status hk_comm_destroy(hk_comm *comm);
/* Ends all pending and later operations with HK_ABORTED, on all ranks. Any thread may call it. It
 * never blocks. Destroy the communicator afterwards. */
HK_API hk_status hk_comm_abort(hk_comm *comm);
/* Returns 1 if a pending operation waits only for data in flight or for a silent rank, and 0 if all
 * wait for calls that other ranks have not made. A hint for choosing between waiting and abort. */
HK_API int hk_comm_in_flight(hk_comm *comm);

/* When the timeout of a collective starts. */
typedef enum hk_timeout_from {
    HK_FROM_CALL, /* the default */
    HK_FROM_START /* when it no longer queues behind earlier collectives, as in Gloo. In this mode,
                     operations without a timeout cause no stall warnings */
} hk_timeout_from;
/* Sets this rank's timeout for later operations on `comm`, and on communicators derived from it
 * later. UINT64_MAX: none. */
HK_API hk_status hk_comm_set_timeout(hk_comm *comm, uint64_t timeout_us, hk_timeout_from from);

/* What fails when a rank dies, or leaves while it is needed: see docs/reference/failures.md. */
typedef enum hk_failure_scope {
    HK_SCOPE_COMM, /* the default: every operation */
    HK_SCOPE_PEER  /* collectives, and sends and receives that name that rank, as in Gloo */
} hk_failure_scope;
/* Sets the scope on `comm`, and on communicators derived from it later. Call it on all ranks. */
HK_API hk_status hk_comm_set_failure_scope(hk_comm *comm, hk_failure_scope scope);
/* Flags that give a communicator further properties of Gloo: see docs/reference/api.md. */
#define HK_SYNC_ROOTED 1u   /* senders in broadcast, scatter, gather and reduce wait for receivers \
                             */
#define HK_NO_SELF_SENDS 2u /* no send to self comes once a receive from any source is waited for  \
                             */
/* Replaces the flags of `comm`, which communicators derived from it later inherit. Call it on all
 * ranks, between the same two collectives. */
HK_API hk_status hk_comm_set_flags(hk_comm *comm, unsigned flags);
/* Announces that this rank is about to destroy `comm`. Returns 1 while a send is pending whose
 * receiver has not announced that too, else 0. A hint for whether to wait; it fails nothing. */
HK_API int hk_comm_closing(hk_comm *comm);
/* Ends this rank's pending and later operations with HK_ABORTED. Unlike hk_comm_abort, it first
 * delivers the data of finished operations, and to other ranks it is like hk_comm_destroy. Destroy
 * the communicator afterwards. */
HK_API hk_status hk_comm_leave(hk_comm *comm);
/* Returns 1 if GPU copies of failed operations may still be queued, else 0. Do not reuse the
 * buffers of those operations meanwhile. It does not wait for the GPU. */
HK_API int hk_comm_gpu_busy(hk_comm *comm);

/* Says why this process is about to end, in a few words such as "out of data (train.c:31)". The
 * calls of the other ranks fail with HK_PEER_LOST at once, and their messages and the last line of
 * `hocket run` give the reason. Waits up to a second for ranks on other hosts. End the process
 * afterwards: its communicators are broken. */
HK_API hk_status hk_fail(const char *reason);
/* Tells the other ranks that this process has finished its work and is about to end without
 * hk_comm_destroy, so that they do not take its end for a crash. exit() does this by itself; call
 * it before _exit() or exec. It first waits, within the timeout, until sent data is delivered. */
HK_API void hk_announce_exit(void);
/* Shows `hocket why` a stage of a framework's own start-up, until a call with a NULL stage. Repeat
 * it to record that the process still waits. `job` is any text that is equal on its ranks; if NULL,
 * the numbers are ignored. The last two give the ranks that are known to run on this host. */
HK_API void hk_announce_startup(const char *stage, const char *job, int rank, int ranks,
                                int first_local_rank, int local_ranks);

HK_API int hk_comm_rank(const hk_comm *comm);
HK_API int hk_comm_ranks(const hk_comm *comm);
/* Returns why this communicator broke, or else the calling thread's last error on it. With NULL:
 * that thread's last error that belongs to no communicator. Valid until the next error. */
HK_API const char *hk_last_error(const hk_comm *comm);

/* ---- Operations */

/* Settings of one call. NULL: those of the communicator. */
typedef struct hk_options {
    size_t size;         /* sizeof(hk_options) */
    uint64_t timeout_us; /* limit of this operation, counted from the call (not from its events); 0
                            = the communicator's */
    const char *algorithm;  /* forced algorithm; NULL = the communicator's choice */
    int tag;                /* send and recv: message tag; collectives: compared between ranks */
    int priority;           /* reserved, 0 */
    const char *wire; /* all_reduce, reduce_scatter, reduce: how values travel between hosts, as in
                         hk_config, for any count. NULL = the communicator's choice */
    hk_event *const *after; /* after_count events: the operation starts when all are recorded; they
                               may be destroyed after the call */
    size_t after_count;
    void (*done)(void *arg, hk_status status); /* called once when the operation has finished,
                                                  before waits for it return; see Requests */
    void *done_arg;
    int *source; /* recv: the rank whose message it is, written before the operation finishes */
    float *residual; /* all_reduce with a wire format: count elements, zeroed before the first call.
                        What a call loses is kept there, and added to what the next one sends. For
                        one operation at a time. Zero it again if you discard a result. With GPU
                        buffers, the codec runs on the CPU if this is in host memory */
    void *stream;    /* device, managed or pinned buffers: the operation starts after the earlier
                        work of this CUDA stream. NULL = the legacy default stream */
} hk_options;
#define HK_OPTIONS_INIT                                                                            \
    {                                                                                              \
        sizeof(hk_options), 0, NULL, 0, 0, NULL, NULL, 0, NULL, NULL, NULL, NULL, NULL             \
    }

/* A call may be in place: then send == recv, or the pointer is as given in brackets. Any other
 * overlap of send and recv returns HK_INVALID. If count is 0, the pointers may be NULL. */

/* recv[i] = the reduction of send[i] over all ranks. Both buffers have count elements. */
HK_API hk_status hk_all_reduce(const void *send, void *recv, size_t count, hk_dtype dtype,
                               hk_redop op, hk_comm *comm, const hk_options *options,
                               hk_request **request);
/* recv (ranks * count) = every rank's send (count), in rank order. [send == recv + rank * count] */
HK_API hk_status hk_all_gather(const void *send, void *recv, size_t count, hk_dtype dtype,
                               hk_comm *comm, const hk_options *options, hk_request **request);
/* recv (count) = block `rank` of the reduction of send (ranks * count). [recv == send + rank *
 * count] */
HK_API hk_status hk_reduce_scatter(const void *send, void *recv, size_t count, hk_dtype dtype,
                                   hk_redop op, hk_comm *comm, const hk_options *options,
                                   hk_request **request);
/* recv (count) = send of the root. Other ranks do not need `send`. */
HK_API hk_status hk_broadcast(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                              hk_comm *comm, const hk_options *options, hk_request **request);
/* On the root, recv[i] = the reduction of send[i] over all ranks. Other ranks do not need `recv`.
 */
HK_API hk_status hk_reduce(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                           int root, hk_comm *comm, const hk_options *options,
                           hk_request **request);
/* On root recv (ranks * count) = every rank's send. [root: send == recv + root * count] */
HK_API hk_status hk_gather(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                           hk_comm *comm, const hk_options *options, hk_request **request);
/* recv (count) = block `rank` of root's send (ranks * count). [root: recv == send + root * count]
 */
HK_API hk_status hk_scatter(const void *send, void *recv, size_t count, hk_dtype dtype, int root,
                            hk_comm *comm, const hk_options *options, hk_request **request);
/* Block r of recv = block `rank` of rank r's send; count elements a block. Not in place. */
HK_API hk_status hk_all_to_all(const void *send, void *recv, size_t count, hk_dtype dtype,
                               hk_comm *comm, const hk_options *options, hk_request **request);

/* Runs one of these operations, or a barrier, that a struct describes. This is for bindings to
 * other languages, where every argument costs time. The call reads only the fields that the
 * operation needs. HK_OK: it has finished, or belongs to a group. HK_WAIT_EXPIRED: it is in
 * progress, so wait for `request`. Other statuses are those of the operation's own function, or of
 * the wait. */
typedef enum hk_operation {
    HK_ALL_REDUCE,
    HK_ALL_GATHER,
    HK_REDUCE_SCATTER,
    HK_BROADCAST,
    HK_REDUCE,
    HK_GATHER,
    HK_SCATTER,
    HK_ALL_TO_ALL,
    HK_BARRIER,
    HK_OPERATIONS
} hk_operation;
typedef struct hk_call {
    size_t size; /* sizeof(hk_call) */
    const void *send;
    void *recv;
    size_t count;
    hk_dtype dtype;
    hk_redop op;
    int root;
    hk_operation operation;
    int try_now; /* not 0: first tries to finish it, as hk_wait_for with a limit of 0 */
    hk_comm *comm;
    const hk_options *options; /* NULL = the communicator's */
    hk_request *request;       /* out: NULL unless it is under way */
} hk_call;
HK_API hk_status hk_run(hk_call *call);

/* recv[i] = the reduction of send[i] over ranks 0 to `rank`, as in MPI_Scan. Both buffers have
 * count elements. HK_AVG and hk_op_premul_sum return HK_UNSUPPORTED. */
HK_API hk_status hk_scan(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                         hk_comm *comm, const hk_options *options, hk_request **request);
/* The same over ranks 0 to `rank` - 1, as in MPI_Exscan. Rank 0 does not need `recv`, and leaves it
 * unchanged. */
HK_API hk_status hk_exscan(const void *send, void *recv, size_t count, hk_dtype dtype, hk_redop op,
                           hk_comm *comm, const hk_options *options, hk_request **request);

/* Vector variants, for blocks of different lengths. counts[r] is the length of rank r's block and
 * displacements[r] its position, both in elements. NULL displacements: the blocks follow one
 * another. For the first two functions the arrays are the same on all ranks. For hk_all_to_all_v
 * they describe the buffers of this rank: sendcounts[r] must equal recvcounts[this rank] on rank r.
 * Otherwise both ranks get HK_MISMATCH with both counts. */
HK_API hk_status hk_all_gather_v(const void *send, void *recv, const size_t *counts,
                                 const size_t *displacements, hk_dtype dtype, hk_comm *comm,
                                 const hk_options *options, hk_request **request);
HK_API hk_status hk_reduce_scatter_v(const void *send, void *recv, const size_t *counts,
                                     const size_t *displacements, hk_dtype dtype, hk_redop op,
                                     hk_comm *comm, const hk_options *options,
                                     hk_request **request);
HK_API hk_status hk_all_to_all_v(const void *send, const size_t *sendcounts,
                                 const size_t *senddispls, void *recv, const size_t *recvcounts,
                                 const size_t *recvdispls, hk_dtype dtype, hk_comm *comm,
                                 const hk_options *options, hk_request **request);

/* Here only the root needs the arrays, which describe its larger buffer. `count` is the length of
 * this rank's own block, and must equal counts[this rank] on the root. Otherwise both ranks get
 * HK_MISMATCH with both counts. */
HK_API hk_status hk_gather_v(const void *send, size_t count, void *recv, const size_t *counts,
                             const size_t *displacements, hk_dtype dtype, int root, hk_comm *comm,
                             const hk_options *options, hk_request **request);
HK_API hk_status hk_scatter_v(const void *send, const size_t *counts, const size_t *displacements,
                              void *recv, size_t count, hk_dtype dtype, int root, hk_comm *comm,
                              const hk_options *options, hk_request **request);

/* Send to one rank, and receive from one rank. Messages with the same source and tag arrive in the
 * order in which they were sent. A send finishes when the matching receive was called and the data
 * was sent. Both must have the same count and dtype. HK_ANY_SOURCE receives the first matching
 * message from any rank, which options.source returns.
 *
 * With hk_config.eager_limit, a send of up to that size to another rank finishes once it is
 * buffered, and a later call reports a mismatch. A rank stores at most 4 MiB from each peer; beyond
 * that, a send waits for free space or for its receive. */
#define HK_ANY_SOURCE (-1)
HK_API hk_status hk_send(const void *buf, size_t count, hk_dtype dtype, int peer, hk_comm *comm,
                         const hk_options *options, hk_request **request);
HK_API hk_status hk_recv(void *buf, size_t count, hk_dtype dtype, int peer, hk_comm *comm,
                         const hk_options *options, hk_request **request);
/* Like hk_recv, but the message may have any type, and any length up to that of `buf`. The rest of
 * `buf` is unchanged. Unless `bytes` is NULL, the length is written there before the operation
 * finishes. A longer message is HK_MISMATCH. */
HK_API hk_status hk_recv_max(void *buf, size_t max_count, hk_dtype dtype, int peer, size_t *bytes,
                             hk_comm *comm, const hk_options *options, hk_request **request);

/* Returns when every rank has called it. */
HK_API hk_status hk_barrier(hk_comm *comm, const hk_options *options, hk_request **request);

/* Calls of this thread between start and end form a group, and start together at the end. A request
 * that they are given becomes NULL: that of hk_group_end stands for all. Groups can be nested; the
 * calls then start at the outer end. A call with a wrong argument returns its error and is left
 * out. */
HK_API hk_status hk_group_start(hk_comm *comm);
HK_API hk_status hk_group_end(hk_comm *comm, hk_request **request);

/* ---- Requests */

/* An operation with a request continues after the call has returned. While a call waits, it makes
 * progress on all operations of the process. While no call waits, a progress thread does this. The
 * first operation with a request starts the thread, or the first communicator with ranks on other
 * hosts. The end of the last communicator stops it. (If ranks are threads, each has its own.) It
 * sleeps while no operation is in progress.
 *
 * Operations of one communicator start in the order of their calls, and several can be in progress
 * at once. You may wait for them in any order. Only memory limits the number of unfinished
 * operations: a call with a request never waits for an earlier one.
 *
 * The thread that makes progress calls options.done. This callback may start operations with
 * requests. Waiting in it, or a call without a request, returns HK_INVALID. */

/* hk_test makes progress and never waits; hk_wait waits. Both return the status of the operation.
 * When it has finished, they free the request and set it to NULL. A NULL request has finished. */
HK_API hk_status hk_test(hk_request **request, int *done);
HK_API hk_status hk_wait(hk_request **request);
/* Waits at most timeout_us, and up to 0.1 ms longer while data moves. Then it returns
 * HK_WAIT_EXPIRED, and the operation continues. */
HK_API hk_status hk_wait_for(hk_request **request, uint64_t timeout_us);
/* Wait for all requests, and return the first error. Or wait for any one of them: *index says which
 * (n if all were NULL). */
HK_API hk_status hk_wait_all(hk_request **requests, size_t n);
HK_API hk_status hk_wait_any(hk_request **requests, size_t n, size_t *index);
/* Replaces the timeout of an unfinished operation, or of all in a group, and restarts it from now.
 * UINT64_MAX: none. Unlike the limit of hk_wait_for, its expiry breaks the communicator. */
HK_API hk_status hk_request_set_timeout(hk_request *request, uint64_t timeout_us);
/* Frees the handle without waiting. The operation continues, and owns its buffers until
 * hk_comm_destroy. */
HK_API void hk_request_free(hk_request **request);

/* ---- Events: operations that start after other work, while the program continues */

/* An event marks a point in time, such as "the gradient is ready". hk_event_record says that it has
 * happened. Then the operations that have it in options.after start, and threads in hk_event_wait
 * continue. Operations of a communicator start in order, so those that were called after a waiting
 * one wait too. You may destroy an event while operations wait for it. */
HK_API hk_status hk_event_create(hk_event **event);
HK_API hk_status hk_event_record(hk_event *event);
/* Makes the event new again. Returns HK_INVALID while operations wait for it. */
HK_API hk_status hk_event_reset(hk_event *event);
/* Creates an event that happens when the operation of this request finishes, and has its status.
 * Destroy it like any other event. You must still wait for the request or free it. */
HK_API hk_status hk_request_event(hk_request *request, hk_event **event);
HK_API hk_status hk_event_query(const hk_event *event, int *recorded);
/* Waits for the event and returns its status, or HK_WAIT_EXPIRED after timeout_us (UINT64_MAX: no
 * limit). If an event has failed, the operations that wait for it fail too. */
HK_API hk_status hk_event_wait(hk_event *event, uint64_t timeout_us);
HK_API void hk_event_destroy(hk_event *event);

/* ---- Memory */

/* Allocates memory that the ranks of this host share, aligned to 64 bytes and zeroed. Operations on
 * it copy less data, for large vectors about half. Not all ranks have to use it. A child of fork()
 * shares it with its parent, and keeps it until exit or exec even if the parent frees it. RDMA
 * pins it, and sends and receives it without a copy. */
HK_API hk_status hk_mem_alloc(hk_comm *comm, size_t bytes, void **ptr);
HK_API hk_status hk_mem_free(hk_comm *comm, void *ptr);
/* Makes existing memory shared, for example from malloc. It moves the whole pages in
 * [ptr, ptr + bytes); address and contents stay the same. During the call no thread may write to
 * the memory. HK_INVALID: an operation uses it. HK_UNSUPPORTED, with the reason: it is a stack, a
 * file, shared already, pinned for a GPU or less than a page, or ranks are threads.
 *
 * hk_mem_deregister reverses this, under the same rules. Call it before free: otherwise the system
 * gets the pages back only when the process ends. If you free the memory without it, hocket detects
 * this. New memory at the same address is not treated as registered. A child of fork() gets a
 * private copy, which fork() makes at once. */
HK_API hk_status hk_mem_register(hk_comm *comm, void *ptr, size_t bytes);
HK_API hk_status hk_mem_deregister(hk_comm *comm, void *ptr);
/* Lets later children of fork() share the pages registered at `ptr`, like those of hk_mem_alloc.
 * A child must not pass them to free(): its next malloc would overwrite the parent's data. */
HK_API hk_status hk_mem_share_on_fork(hk_comm *comm, void *ptr);

/* ---- Statistics and traces */

/* What went to other ranks, and came from them, by one transport. */
typedef struct hk_link_stats {
    const char *transport; /* "shm"; NULL: none */
    uint64_t messages_sent, bytes_sent, messages_received, bytes_received;
} hk_link_stats;
typedef struct hk_stats_t {
    size_t size;              /* in: sizeof(hk_stats_t) */
    uint64_t operations;      /* finished */
    uint64_t operation_bytes; /* count * element size of those */
    /* ranks that share memory with this one, itself included; the others */
    hk_link_stats links[2];
    uint64_t waits;         /* how often a call had to wait for another rank */
    uint64_t sleeps;        /* how often it then went to sleep */
    /* part of links[0].bytes_sent, and with RDMA of links[1]'s: read or written in place by the
     * other rank or this one, without a copy */
    uint64_t zero_copy_bytes;
    /* The rest is 0 without HOCKET_STATS=1 or HOCKET_TRACE. docs/reference/metrics.md explains each
     * figure. */
    uint64_t elapsed_ns;         /* since the communicator was created */
    uint64_t span_ns;            /* time of the program's threads in spans */
    uint64_t calls;              /* calls of operations and waits */
    uint64_t in_calls_ns;        /* the time in them */
    uint64_t waited_ns;          /* part of in_calls_ns: waiting for other ranks */
    uint64_t cpu_ns;             /* part of in_calls_ns: CPU time, approximately */
    uint64_t operation_ns;       /* sum of durations, from call to finish */
    uint64_t timed;              /* operations for which it is known when every rank called them */
    uint64_t skew_ns;            /* their durations until the last rank had called */
    uint64_t transfer_ns;                   /* and after that */
    uint64_t trace_events, trace_dropped; /* recorded; lost */
    uint64_t progress_cpu_ns;             /* CPU time of the progress thread and the workers */
    /* Of operations with a wire format, also without HOCKET_STATS. */
    uint64_t plain_bytes, encoded_bytes; /* what was encoded for other hosts, before and after */
    uint64_t encoding_ns;                /* time to encode, decode and reduce */
    double encoding_error; /* of the last such operation, relative: what encoding changed, measured
                              on a sample of what this rank encoded */
    hk_link_stats self;    /* reserved, 0 */
    /* part of links[1].bytes_sent that lossless compression kept off the network */
    uint64_t saved_bytes;
} hk_stats_t;
/* Returns messages, bytes and times since the communicator was created. */
HK_API hk_status hk_stats(hk_comm *comm, hk_stats_t *stats);

/* Mark what the calling thread does in between, such as "forward" or "load batch", for traces,
 * statistics and profilers. Spans can be nested. hocket copies the first 35 bytes of the name.
 * Without HOCKET_TRACE, HOCKET_STATS=1 or a profiler, a span costs next to nothing. An end without
 * a begin returns HK_INVALID. */
HK_API hk_status hk_span_begin(hk_comm *comm, const char *name);
HK_API hk_status hk_span_end(hk_comm *comm);
/* Writes one line for each rank to fd: its operation, how far it is, and which rank it waits for.
 * Ranks of other hosts appear without details. A signal handler may call it. */
HK_API hk_status hk_comm_dump(const hk_comm *comm, int fd);

#ifdef __cplusplus
}
#endif
#endif
