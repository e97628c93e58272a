/* SPDX-License-Identifier: Apache-2.0
 *
 * The records of tuning and trace files, which the library and its tools share. May change with
 * any release. */
#ifndef HOCKET_UNSTABLE_RECORDS_H
#define HOCKET_UNSTABLE_RECORDS_H

#include <hocket/hocket.h>

#define HK_TOOL_TEXT 256
#define HK_TOOL_USUAL_SLOTS 8 /* of a communicator, unless HOCKET_SLOTS is set */

/* A choice that `hocket tune` has measured: which algorithm is the fastest for calls of `op` by so
 * many ranks of one host. It comes before the built-in choice. */
typedef struct hk_tool_tuned {
    char op[24], algorithm[32];
    uint32_t ranks;
    int oversubscribed; /* they outnumber the CPUs */
    uint64_t from, to;  /* bytes of the full vector, both included */
} hk_tool_tuned;

/* A trace file of one rank of one communicator: who wrote it, and its events in the order in which
 * they ended. */
typedef struct hk_tool_trace {
    uint64_t uid;   /* the communicator, equal on its ranks */
    uint64_t owner; /* the process (or thread) that is this rank, equal in its files of other
                       communicators */
    uint64_t clock; /* ranks with equal values read the same clock */
    uint64_t from_ns, to_ns; /* CLOCK_MONOTONIC: communicator created and destroyed */
    uint32_t rank, ranks;
    int32_t pid;
    char host[48];
    uint32_t host_id; /* 1 + the lowest rank of this rank's host; 0: not recorded, as before 0.3 */
    size_t events;
    uint64_t dropped;       /* events that could not be written */
    int whole;              /* 0: the end is missing; to_ns and dropped are 0 */
    uint32_t link_mb_per_s; /* of its host's link, as probed or paced; 0: not known */
} hk_tool_trace;

enum {
    HK_EVENT_OPERATION = 1,
    HK_EVENT_SPAN,
    HK_EVENT_CALL,
    HK_EVENT_ISSUE,
    HK_EVENT_WAIT,
    HK_EVENT_SENT,
    /* A part of a training step. seq: its thread's page faults; bytes: its system time in ns;
     * started_ns - begin_ns: its CPU time. */
    HK_EVENT_PHASE,
    HK_EVENT_COUNTER /* bytes: the value */
};
#define HK_COUNTER_SAVED_BYTES "saved bytes" /* hk_stats_t.saved_bytes at the end, unless 0 */
/* The rank's site, once in a communicator that was bootstrapped with sites. Values are comparable
 * only within that communicator. */
#define HK_COUNTER_DECLARED_SITE "declared site"
#define HK_COUNTER_DETECTED_SITE "detected site"
/* The last event of a trace that has stopped before its communicator's end. */
#define HK_COUNTER_STOPPED_AT_LIMIT "stopped at the size limit"
#define HK_COUNTER_STOPPED_FOR_DISK "stopped for disk space"
#define HK_TRACE_MAX_BYTES (UINT64_C(64) << 30) /* of a file */
typedef struct hk_tool_event {
    uint32_t kind; /* HK_EVENT_*: an operation, a user's span, a call that blocked, a call that did
                      not, a wait in a call, a link's total */
    uint32_t thread; /* of the caller */
    uint64_t begin_ns, end_ns;
    uint64_t started_ns; /* operation: its turn came; begin_ns: issued */
    uint64_t seq;        /* of an operation, or a call's; sent: messages */
    uint64_t bytes;      /* of an operation; sent: bytes */
    uint32_t op, dtype;  /* operation: a hki_op */
    int32_t root, status;
    char name[40]; /* span: the user's; call: which; operation: algorithm; sent: transport. UTF-8 is
                      not checked */
} hk_tool_event;

#endif
