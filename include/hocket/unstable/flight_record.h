/* SPDX-License-Identifier: Apache-2.0
 *
 * The format of a flight record: a header, `comms` communicators, and a ring of `ring` calls.
 * An hk_flight_context may follow, which releases before 0.5 neither write nor read.
 * After that comes an hk_flight_history (flight_history.h).
 * Integers are little-endian, times are the writer's CLOCK_MONOTONIC, and unused bytes are zero.
 * The C names may change with any release; a new layout needs a new HK_FLIGHT_VERSION.
 *
 * A rank maps its record, holds flock(LOCK_EX) on it, and updates it without regard to readers. So
 * there is no checksum, and a reader may see an entry in the middle of a change. */
#ifndef HOCKET_UNSTABLE_FLIGHT_RECORD_H
#define HOCKET_UNSTABLE_FLIGHT_RECORD_H

#include <hocket/unstable/flight_log.h>
#include <hocket/unstable/status.h>

#define HK_FLIGHT_MAGIC "hkflight"
#define HK_FLIGHT_VERSION 1
#define HK_FLIGHT_CALLS 1024 /* that a reader gets; the ring also has the entry being written */
#define HK_FLIGHT_RING (HK_FLIGHT_CALLS + 1)
#define HK_FLIGHT_COMMS 256
#define HK_FLIGHT_SITES 64
#define HK_FLIGHT_OPS 31
#define HK_FLIGHT_TAG_NAMES 12
/* Tags of a framework's calls that only agree on its next one. `hocket why` omits finished ones. */
#define HK_FLIGHT_HANDSHAKE(hash) ((int32_t)((uint32_t)(hash) % (1U << 29) | 5U << 29))
#define HK_FLIGHT_IS_HANDSHAKE(tag) ((uint32_t)(tag) >> 29 == 5)
#define HK_FLIGHT_PENDING 1             /* the status of a call that has not finished */
#define HK_FLIGHT_WINDOW_NS 2000000000U /* the least time between two checkpoints */

typedef enum hk_flight_state {
    HK_FLIGHT_UNKNOWN,
    HK_FLIGHT_RUNNING,
    HK_FLIGHT_STOPPED,
    HK_FLIGHT_UNREACHABLE,
    HK_FLIGHT_DEAD,
    HK_FLIGHT_EXITED, /* it announced its exit, or destroyed its communicators */
    HK_FLIGHT_STATES
} hk_flight_state;

#define HK_FLIGHT_ON_GPU 0x80 /* in `codec`: the buffers are on a GPU */

/* The arguments of a call that must agree between ranks. */
typedef struct hk_flight_signature {
    uint8_t op; /* an index into hk_flight_header.ops */
    uint8_t dtype, redop, codec;
    int32_t peer;   /* the root, destination or source; negative: any source */
    uint64_t count; /* a hash, if there is a count per rank; 1 in the barrier of hk_comm_destroy */
    int32_t tag;
    uint32_t algorithm;
    uint64_t reduction;
} hk_flight_signature;
/* Its type and tag need only agree between ranks that exchange elements. Since 0.10. */
#define HK_FLIGHT_IS_PAIRWISE(signature) ((signature)->redop == 0xff && (signature)->reduction == 1)

/* As `algorithm`, these mark a call of another library (watch.h). The second one follows calls that
 * were not seen, so its number may differ between ranks. Since 0.11. */
#define HK_FLIGHT_WATCHED (UINT32_MAX - 2)
#define HK_FLIGHT_UNCOMPARED (UINT32_MAX - 3)
#define HK_FLIGHT_IS_WATCHED(signature) ((signature)->algorithm - HK_FLIGHT_UNCOMPARED < 2)
/* Counts the watched sends, or receives, with one peer and tag from 1; 0: not known. */
#define HK_FLIGHT_ORDINAL(signature)                                                               \
    ((signature)->algorithm == HK_FLIGHT_WATCHED ? (signature)->reduction / 2 : 0)
/* In `peer`, with the job's rank: it is on a host that the communicator does not reach. */
#define HK_FLIGHT_OTHER_HOST (1 << 30)

typedef struct hk_flight_call {
    uint64_t seq;   /* in its communicator; sends and receives count separately */
    uint32_t comm;  /* the upper half of its uid */
    int32_t status; /* an hk_status, or HK_FLIGHT_PENDING */
    hk_flight_signature signature;
    uint64_t begin_ns, end_ns; /* 0: not measured */
} hk_flight_call;

/* Another process, as the writer saw it. */
typedef struct hk_flight_peer {
    uint64_t token; /* 0: none */
    uint32_t rank;  /* in the communicator that it bootstrapped with the writer */
    int32_t pid;
    uint32_t state; /* an hk_flight_state */
    char host[44];
} hk_flight_peer;

/* A wait of another thread than the rank's worker (hk_flight_threads). */
typedef enum hk_flight_side {
    HK_FLIGHT_NO_SIDE,
    HK_FLIGHT_SIDE_WORK,
    HK_FLIGHT_MAY_LISTEN, /* in a barrier or an all_gather */
    HK_FLIGHT_LISTENS
} hk_flight_side;

/* As the `algorithm` of an entry's call, these mark the creation of a group. Its members are the
 * job's ranks `peer` + i * `tag`, for the bits i of `reduction`, or without bits for each i below
 * its size. They are not known if `peer` is negative. Other runs may have the same uid. */
#define HK_FLIGHT_NEW_GROUP UINT32_MAX
#define HK_FLIGHT_STORE_GROUP (UINT32_MAX - 1)

/* Why one call of a rank holds back another. */
typedef enum hk_flight_hold_reason {
    HK_FLIGHT_NO_HOLD,
    HK_FLIGHT_SAME_MEMORY,
    HK_FLIGHT_SAME_TENSOR, /* the framework orders them, and the later call is not known */
    HK_FLIGHT_SAME_CHANNEL,
    HK_FLIGHT_ANY_SOURCE, /* the earlier receive has taken the message */
    HK_FLIGHT_HOLD_REASONS
} hk_flight_hold_reason;

/* Shortens the number of a call, from 1, for hk_flight_hold. There 0 is a call that is not known.
 */
#define HK_FLIGHT_HOLD_NUMBER(number) (1 + (number) % 16383)
typedef struct hk_flight_hold {
    uint32_t reason : 4, earlier : 14, later : 14;
} hk_flight_hold;

typedef struct hk_flight_comm {
    /* It is HK_STATUS_WAITING if `call` has been pending for a while, and
     * stays so if that call fails. Otherwise only uid, rank, ranks and open are valid. */
    hk_status_entry status;
    hk_flight_call call;   /* the one that holds up the program, or else the oldest */
    hk_flight_peer peer;   /* at the end of the wait chain within this communicator */
    uint64_t entered;      /* collectives */
    uint64_t peer_entered; /* UINT64_MAX: not known. From any source: the peers that have ended */
    uint64_t checked_ns;   /* when the wait was last confirmed */
    uint32_t awaited;      /* the program waits for `call` */
    uint32_t failed;
    uint64_t calls;         /* hk_flight_counters.calls when the wait was first recorded */
    uint64_t waits_for_gpu; /* `call` needs nothing from other ranks now */
    /* Threads by the kernel's id; 0: not known. Releases before 0.9 leave these 0. */
    uint32_t caller, waiter; /* that makes its calls; that waits for `call` */
    uint32_t side;           /* an hk_flight_side */
    hk_flight_hold hold;     /* among its pending calls; releases before 0.10 leave it 0 */
} hk_flight_comm;

/* The first failure of any communicator since the last bootstrap. */
typedef struct hk_flight_failure {
    int32_t status; /* HK_OK: none */
    uint32_t comm;
    uint64_t at_ns;
    uint64_t calls; /* hk_flight_counters.calls at that time */
    hk_flight_peer culprit, reporter;
    uint64_t seq, their_seq;
    hk_flight_signature call, theirs; /* the reporter's; the culprit's if their_seq is set */
    uint32_t callers, their_callers;  /* how many ranks made each; see also peer_entered */
    uint16_t interrupted;             /* as in the header, at that time */
    uint16_t exiting;                 /* the writer's process had begun to exit */
    char reason[116];                 /* "was killed by signal 9"; may be empty */
    char text[1024];                  /* as hk_last_error */
} hk_flight_failure;

typedef struct hk_flight_counters {
    uint64_t calls, bytes;
    uint64_t at_ns;      /* of the last update; `calls` and `bytes` are always current */
    uint64_t sent_bytes; /* to ranks that share no memory with this one */
    uint64_t blocked_ns; /* in which the program waited for communication */
    uint64_t timed_calls, timed_ns;
    uint64_t updated_calls; /* `calls` at the last update */
} hk_flight_counters;

typedef enum hk_flight_no_quorum {
    HK_FLIGHT_HAS_QUORUM,
    HK_FLIGHT_EXCLUDED, /* by other ranks */
    HK_FLIGHT_MINORITY,
    HK_FLIGHT_STATELESS /* only new ranks were left */
} hk_flight_no_quorum;

typedef struct hk_flight_tag_name {
    int32_t tag;
    char name[92]; /* empty: none */
} hk_flight_tag_name;

#define HK_FLIGHT_OUTLIVED_US 20000

/* The first local rank that a Python rank has seen end, other than with exit code 0. Or a remote
 * one that has ended while it waited for this rank. */
typedef struct hk_flight_exit {
    uint64_t token;    /* 0: none */
    int32_t end;       /* as hk_flight_header.end */
    uint32_t outlived; /* the writer was still running HK_FLIGHT_OUTLIVED_US later */
} hk_flight_exit;

/* Values of hk_flight_header.exited besides 0 and 1. A Python process keeps its record locked
 * after its last communicator is gone, so that it is known to run. */
enum { HK_FLIGHT_CLOSED = 2, HK_FLIGHT_CLOSED_CLEANLY /* the record ends with the process */ };

typedef struct hk_flight_header {
    char magic[8];
    uint32_t version;
    uint32_t comms, ring;            /* call number n, from 0, is at n % ring */
    uint32_t exited;                 /* the process has ended its use of hocket itself */
    uint64_t token;                  /* identifies the process, or the rank if ranks are threads */
    uint64_t machine, pid_namespace; /* keys that differ between kernels */
    uint64_t created_ns, created_unix_ns;

    hk_flight_counters now, checkpoints[2]; /* the newer checkpoint first */

    /* The uid of the first of its largest communicators; see `replaced`. It is `startup_key` while
     * all are smaller than the framework's job. */
    uint64_t job;
    uint32_t rank, ranks; /* in that one, or as the framework counts */
    int32_t pid;
    uint32_t link_mb_per_s; /* of its host; 0: not known */
    uint32_t waiting;       /* threads in a long wait */
    uint32_t omitted_comms; /* that found no free entry */
    uint64_t bootstrap_ns;  /* start of a bootstrap in progress; 0: none */
    uint32_t missing_rank;  /* that has not joined it, or HK_STATUS_NO_RANK; only its root knows */
    uint32_t bootstrap_ranks;
    int32_t process_group;
    int32_t end; /* -1 - its exit code, or the signal that `hocket run` saw end it; 0: not known */
    char host[64], program[80];
    char ops[HK_FLIGHT_OPS][24]; /* names */
    /* The part of `sent_bytes` that lossless compression saved. Releases before 0.7 leave it 0. */
    uint64_t saved_bytes, checkpoint_saved_bytes[2];
    hk_flight_failure failure;
    char exception[112];      /* in flight when the program destroyed a communicator */
    uint64_t exception_calls; /* hk_flight_counters.calls at that time */
    uint32_t interrupted;     /* `hocket run` has ended the job, on a signal or its timeout */
    uint32_t replaced;        /* `job` is the result of a shrink or grow */
    /* The last hk_comm_shrink has returned HK_NO_QUORUM. Release 0.3 leaves these 0. */
    uint32_t no_quorum;      /* an hk_flight_no_quorum */
    uint32_t quorum_reached; /* ranks, this one included; valid with HK_FLIGHT_MINORITY */
    uint32_t quorum_of;      /* the size of which they needed a quorum */
    uint32_t raised_first;   /* `exception` came before any failure */
    char name[64];           /* HOCKET_JOB */
    /* From hk_announce_startup. */
    char stage[48];
    uint64_t stage_ns;    /* its start; 0: none is in progress */
    uint64_t startup_key; /* equal on the ranks, and perhaps in other runs; 0: none */
    uint32_t first_local_rank, local_ranks;
    hk_flight_tag_name tag_names[HK_FLIGHT_TAG_NAMES]; /* from hk_tool_name_tag */
    uint64_t copied_unix_ns; /* not 0: a rank on another host has saved this copy, by its clock */
    /* CPU time of the process; 0: not known. Whoever reads or sends the record sets the first. */
    uint64_t cpu_ns, checkpoint_cpu_ns[2];
    uint64_t exception_ns;     /* when `exception` was recorded; 0: not known */
    hk_flight_exit first_exit; /* releases before 0.6 leave it 0 */
} hk_flight_header;

/* From hk_tool_call_site. It holds for a communicator's calls until its next site. */
typedef struct hk_flight_site {
    uint64_t first_call; /* hk_flight_counters.calls at that time */
    uint32_t comm;
    char function[28], data[40], group[24], line[152];
} hk_flight_site;

#define HK_FLIGHT_SAMPLES 6

/* By the kernel's ids. All are 0 while only the main thread makes calls, and before release 0.9. */
typedef struct hk_flight_threads {
    uint32_t worker;                     /* whose waits hold up the rank */
    uint32_t samples[HK_FLIGHT_SAMPLES]; /* of hk_flight_history.samples; 0: the worker */
    uint32_t padding;
} hk_flight_threads;

/* What a language binding knows of the program: see call_site.h. */
typedef struct hk_flight_context {
    uint64_t nsites;       /* site number n, from 0, is at n % HK_FLIGHT_SITES */
    uint64_t monitored_ns; /* the last turn of the monitor thread; 0: none is running */
    /* Only release 0.5 sets these: its last stack sample, and the marks of its signal handler. */
    uint64_t stack_calls;
    uint32_t watches_sigterm, got_sigterm;
    char activity[40], line[152];
    union {
        char stack[3840];
        hk_flight_log log; /* if `stack` is empty */
    };
    hk_flight_threads threads; /* in release 0.5, the end of `stack` */

    hk_flight_site sites[HK_FLIGHT_SITES];
} hk_flight_context;

#endif
