/* SPDX-License-Identifier: Apache-2.0
 * A channel's queue of collectives, and its working memory. The engine's lock is held. */
#ifndef HKI_CHANNEL_H
#define HKI_CHANNEL_H

#include "task/overtaking.h"
#include "task/plan_cache.h"
#include "task/vote.h"

struct hki_tasks;

typedef struct hki_store {
    void *at;
    size_t bytes;
} hki_store;

/* Of a call's temporary memory, so much stays resident. A long pipeline takes up to 128 MiB, and
 * faulting the rest in again is short beside sending that much over a high-latency link. */
#define HKI_KEPT_TEMP_BYTES ((size_t)8 << 20)

typedef struct hki_channel {
    hk_request *head, *tail;
    hk_request *ahead;              /* the last one behind the head that has begun to send */
    hki_store temp, done;           /* of the task that runs */
    hki_store next_temp, next_done; /* larger ones, for a task that waits */
    void **lists;                   /* for hki_run_set_lists */
    hki_call_port port;             /* of the head, if it is decoupled */
    hki_vote vote;                  /* of the head, if it is voted */
} hki_channel;

/* Sets the first channel of the next collective on high-latency links. Each channel then carries
 * the same messages in the same order on all ranks. */
void hki_channel_choose(hk_request *);
/* Moves a task in transit on to the bulk channel. It has left the other one. */
void hki_channel_transfer(hk_request *);
/* Makes sure that a task of that program finds its working memory on any channel: what can fail
 * fails before anything is submitted. false: no memory. */
bool hki_task_prepare(struct hki_tasks *, hki_entry *);
/* Makes a store at least so large, and discards its contents. false: no memory; it is unchanged. */
bool hki_store_grow(hki_store *, size_t bytes);
/* Returns the pages beyond the first `kept` bytes of a finished run's temporary memory. */
void hki_trim_temp(const hki_run *, size_t kept);
/* Starts the task's plan on these buffers, with its channel's working memory. */
void hki_task_begin_run(hk_request *, const void *in, void *out);

#endif
