/* SPDX-License-Identifier: Apache-2.0
 * Reports operations to the flight recorder, to profilers and to the statistics. The engine's lock
 * is held. */
#ifndef HKI_TASK_RECORD_H
#define HKI_TASK_RECORD_H

#include "diag/probes.h"
#include "diag/recorder.h"
#include "plan/signature.h"

#define HKI_AWAITED_NOW UINT64_MAX

struct hki_tasks;
struct hk_request;

/* Per operation. */
typedef struct hki_op_record {
    hk_flight_call *call;
    uint64_t number;     /* of the call in the record, from 1 */
    uint64_t awaited_us; /* when the program last waited for it or tested it; 0: never */
    uint32_t waiter;     /* the program's thread that did so; 0: not known */
    uint32_t weight;     /* 0: it is not timed, and the fields below are unset */
    bool blocks;         /* the issuing thread has been blocked in it since `blocked_ns` */
    bool has_future;     /* a thread may be waiting for its event */
    uint8_t op, dtype;
    int32_t root;
    uint32_t thread; /* 0: it began without statistics */
    uint64_t begin_ns, started_ns;
    uint64_t blocked_ns; /* on a clock that excludes long waits */
    uint64_t range;      /* of the profilers; 0: none */
    uint64_t seq, bytes;
} hki_op_record;

/* Per communicator. */
typedef struct hki_comm_record {
    hk_flight_comm *entry;            /* in the flight record, or else `private_entry` */
    const struct hk_request *waiter;  /* the task that `entry` shows as waiting, or NULL */
    uint64_t next_wait_us;            /* when to describe a wait again */
    uint64_t polled_calls;            /* the call counter when `waiter` was last polled, or 0 */
    uint64_t sent_bytes, saved_bytes; /* that the record's counters include */
    /* Made for a live trace. Threads use statistics without the lock, so they stay allocated. */
    struct hki_stats *live_stats;
    hk_flight_comm private_entry;
} hki_comm_record;

/* Gives the communicator an entry in the flight record, until it is closed. */
void hki_task_record_open(struct hki_tasks *);
/* Updates the record's counters. The communicator's ports must be open. */
void hki_task_record_update(struct hki_tasks *, uint64_t now_ns);

/* The timed halves of the observer hooks (task_queue.h). */
void hki_task_record_begin_timed(struct hki_tasks *, hki_op_record *, const hki_signature *,
                                 uint64_t seq, size_t bytes, uint64_t since_ns);
void hki_task_record_end_timed(struct hki_tasks *, hki_op_record *, size_t bytes, hk_status);
/* Notes that the calling thread blocks until a timed operation ends. */
void hki_task_record_block(hki_recorder *, hki_op_record *, uint64_t now_ns);

/* Notes that the calling thread waits for a task, or tests it. Returns whether the rank's worker
 * is free meanwhile. */
bool hki_task_record_await(struct hk_request *, bool blocks);
/* Returns that for the thread that last did so. */
bool hki_task_record_is_side(const struct hk_request *);
/* Ends that time early, because the thread returns or goes on to wait. */
void hki_task_record_unblock(struct hki_tasks *, hki_op_record *);
/* Counts the rest of a collective as a wait of another thread, which sleeps on its event. */
void hki_task_record_future(struct hk_request *);
/* Withdraws the waits of a task that has finished. That of a failed communicator stays recorded. */
void hki_task_record_end_wait(const struct hk_request *, hk_status);

static inline bool hki_task_record_in_ring(const hki_recorder *r, const hki_op_record *op)
{
    return r->record->header.now.calls - op->number < HK_FLIGHT_RING;
}

#endif
