/* SPDX-License-Identifier: Apache-2.0
 *
 * The status of a communicator in a flight record, for hocket's own tools. May change with any
 * release. */
#ifndef HOCKET_UNSTABLE_STATUS_H
#define HOCKET_UNSTABLE_STATUS_H

#include <stdint.h>

#define HK_STATUS_VERSION 1
#define HK_STATUS_NO_RANK UINT32_MAX

enum { HK_STATUS_IDLE, HK_STATUS_RUNNING, HK_STATUS_WAITING };

/* Describes a long wait. */
typedef struct hk_status_entry {
    uint64_t seq;      /* of the operation; sends and receives count separately; 0: none yet */
    uint64_t finished; /* collectives */
    uint64_t count, bytes;
    uint32_t op, dtype;
    uint32_t step, steps;
    uint32_t waiting_for; /* a rank of the communicator, or HK_STATUS_NO_RANK */
    uint32_t state;
    uint64_t since_us; /* CLOCK_MONOTONIC at the start of the wait; valid only while waiting */

    uint64_t uid;   /* of the communicator, equal on its ranks */
    uint64_t owner; /* tells apart ranks that are threads of one process */
    uint64_t order; /* highest in the entry that was closed last */
    uint32_t version;
    uint32_t open;                           /* 0: the communicator was destroyed */
    uint32_t rank, ranks;                    /* in the communicator */
    uint32_t job_rank, waiting_for_job_rank; /* as the launcher counts, or HK_STATUS_NO_RANK */
    uint64_t padding[2];
} hk_status_entry;

#endif
