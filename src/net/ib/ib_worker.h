/* SPDX-License-Identifier: Apache-2.0
 *
 * A thread that connects queue pairs. On RoCE, ibv_modify_qp resolves the peer's address and can
 * block for a second, which must not happen under the engine's lock. The thread never takes it. */
#ifndef HKI_IB_WORKER_H
#define HKI_IB_WORKER_H

#include "net/ib/ib_sources.h"

#include <pthread.h>
#include <stdatomic.h>

enum { HKI_IB_PENDING = -1 };

/* Takes a queue pair from INIT through RTR to RTS. If an address lookup times out or the own
 * GID is missing, it is retried for as long as `attr` would let a packet be retransmitted. */
typedef struct hki_ib_transition {
    struct hki_ib_transition *next;
    hki_ibv_qp *qp;
    hki_ibv_qp_attr attr;
    const hki_ib_source *source;
    bool cancelled;
    uint32_t attempts;
    uint64_t retry_us, deadline_us;
    _Atomic int result; /* HKI_IB_PENDING, 0 or an errno value */
} hki_ib_transition;

typedef struct hki_ib_worker {
    pthread_t thread;
    pthread_mutex_t lock;
    pthread_cond_t changed;
    hki_ib_transition *queue, *current;
    bool started, stop;
    int doorbell; /* readable after a transition has finished */
    char doorbell_name[32];
} hki_ib_worker;

/* Returns 0 or -errno. Call hki_ib_worker_stop in either case. */
int hki_ib_worker_start(hki_ib_worker *);
void hki_ib_worker_stop(hki_ib_worker *);
/* The transition stays the caller's, and must stay in place while it is pending. */
void hki_ib_worker_submit(hki_ib_worker *, hki_ib_transition *);
/* Withdraws a transition, or waits for its current attempt. */
void hki_ib_worker_cancel(hki_ib_worker *, hki_ib_transition *);

#endif
