/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs the parts of a large collective (exec/part.h) on several threads. Each channel has its own
 * parts and worker channels, so the channels stay independent. docs/internals/design.md explains
 * how ranks do without an agreement. The engine's lock is held.
 *
 * Over TCP, socket k of channel 5 is worker channel k, and numbers its own messages. Of C
 * chunks, part p = 1 to n begins at chunk 1 + (C - 1) * (p - 1) / n. For a call on channel c, it
 * may take worker channel 2 * (p - 1) + c. If ranks give their own counts, each transfer has its
 * own C.
 *
 * HOCKET_THREADS=auto stays with one thread if the slowest link has at most 3.2 Gbit/s, or 1.2
 * with a codec or encryption. So does a process without a progress thread. A call is not split
 * under HOCKET_PACE, or if it would then use fewer of a link's streams. In Gloo's place, neither
 * are gather and scatter among three or more ranks.
 *
 * Each repeat of a name in HOCKET_SOCKET_IFNAME adds two threads to `auto`, so that
 * GLOO_SOCKET_IFNAME=eth0,eth0 still gives more threads in Gloo's place. */
#ifndef HKI_PARALLEL_H
#define HKI_PARALLEL_H

#include "task/request.h"

/* The call that is split on one channel. */
typedef struct hki_split_call {
    struct hki_call_part *parts[1 + HKI_MAX_THREADS];
    hki_run whole;       /* from which the parts start; it never runs */
    uint32_t oldest;     /* the first part that is not done, or the last */
    hki_go connected;    /* whether the worker channels reach all peers of the call */
    uint32_t on_workers; /* how many parts, the last ones, send on worker channels */
} hki_split_call;

typedef struct hki_parallel {
    hki_split_call *calls[HKI_CHANNELS]; /* NULL until a call may be split */
    bool has_work;                       /* see hki_region */
    bool has_logged;
} hki_parallel;

/* Allocates what a split call cannot do without. Returns false without memory. */
bool hki_parallel_prepare(hki_tasks *);
/* Splits a task whose entry has `may_split`, and sets `is_split`, unless it is better run whole.
 * Its run has begun, and has done no step. */
void hki_parallel_start(hk_request *);
/* Advances what the workers cannot. The task's own run then describes the progress, wait or failure
 * of all parts. */
hki_run_state hki_parallel_run(hk_request *);
/* Runs one parallel region for all split calls. Returns false if there was nothing to run. If true,
 * hki_parallel_run must follow for each. */
bool hki_parallel_run_workers(hki_tasks *);
void hki_parallel_free(hki_parallel *);

#endif
