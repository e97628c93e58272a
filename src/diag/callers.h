/* SPDX-License-Identifier: Apache-2.0
 *
 * Tells apart the threads of a program that has call sites. The engine's lock is held.
 *
 * One thread is the worker, whose waits hold up the rank. It is the main thread, unless only
 * another one makes the calls of a computation. Receiving a command and replying to it are no such
 * calls. */
#ifndef HKI_CALLERS_H
#define HKI_CALLERS_H

#include "base/base.h"

#include <hocket/unstable/flight_record.h>

struct hki_recorder;

typedef struct hki_caller {
    uint32_t id;         /* the kernel's; 0: none */
    uint64_t runtime_id; /* by which its stack is found; 0: the main thread's */
    bool has_called;     /* since the monitor thread's last turn */
} hki_caller;

typedef struct hki_callers {
    hki_caller worker, other; /* their stacks are sampled */
    int lead;                 /* of the worker over the others, in weighted calls */
    bool main_works;          /* beside other threads, so it stays the worker */
    uint64_t worker_calls;    /* hk_flight_counters.calls at the worker's last call site */
} hki_callers;

/* Registers the calling thread as one of the program, and returns its id. */
HKI_EXPORT uint32_t hki_callers_enter(struct hki_recorder *);
/* Notes that the calling thread is about to make a call on a communicator. */
void hki_callers_add_call(struct hki_recorder *, hk_flight_comm *, uint64_t runtime_id);
/* Notes that the calling thread makes calls for another one. */
void hki_callers_add_helper(void);
/* Returns the id of the calling thread, which waits for a call, or 0 if it is not the program's. */
uint32_t hki_callers_await(struct hki_recorder *, bool blocks_in_receive);
/* Forgets threads that have ended. */
HKI_EXPORT void hki_callers_prune(struct hki_recorder *);

/* Returns whether the wait of a thread, in the record's call `number`, leaves the worker free. */
HKI_EXPORT bool hki_callers_is_side(const struct hki_recorder *, uint32_t thread, uint64_t number);
/* Adds the thread, and the kind of such a wait, to its entry. */
void hki_callers_describe(const struct hki_recorder *, hk_flight_comm *, uint32_t thread,
                          uint64_t number);

/* Set while the calling thread is in such a wait, which is no blocked time of the rank. */
extern _Thread_local bool hki_in_side_wait;

#endif
