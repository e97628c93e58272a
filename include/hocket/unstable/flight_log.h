/* SPDX-License-Identifier: Apache-2.0
 * What a flight record holds of its job as a whole. Releases before 0.10 have none. */
#ifndef HOCKET_UNSTABLE_FLIGHT_LOG_H
#define HOCKET_UNSTABLE_FLIGHT_LOG_H

#include <stdint.h>

#define HK_FLIGHT_EVENTS 20
#define HK_FLIGHT_STALL_NS 10000000000ULL /* a shorter wait is no event */

typedef enum hk_flight_event_kind {
    HK_FLIGHT_START = 1,
    HK_FLIGHT_STALL,
    HK_FLIGHT_FAILURE,
    HK_FLIGHT_RECOVERY,
    HK_FLIGHT_JOIN,
    HK_FLIGHT_STOP,  /* the ranks exit, for their launcher to restart them */
    HK_FLIGHT_LEAVE, /* replaces the failure with its key, which was only an orderly leave */
    HK_FLIGHT_END    /* only readers add it */
} hk_flight_event_kind;

typedef struct hk_flight_event {
    uint64_t unix_ns;
    uint32_t kind; /* 0: the entry is unused */
    uint32_t key;  /* equal on the ranks that record the same event */
    char text[120];
} hk_flight_event;

/* The part that ranks which join, or are restarted, get from the members. */
typedef struct hk_flight_events {
    uint64_t id; /* hk_flight_header.job before the first shrink or grow; 0: there was none */
    uint32_t recoveries, most_ranks;
    hk_flight_event at[HK_FLIGHT_EVENTS]; /* oldest first */
} hk_flight_events;

typedef struct hk_flight_log {
    uint64_t zero;          /* release 0.5 has a text here */
    uint64_t bootstrap_key; /* hk_flight_header.job during the first bootstrap */
    hk_flight_events events;
    char site[64], sites[240]; /* of this rank; of the job, as a list. Empty without sites */
    char versions[128], settings[640];
    uint64_t io_ns; /* when a Python rank that made no calls was last seen to read or write */
    /* Live traces (diag/live_trace.h). The job's user writes the request. */
    uint64_t trace_request;
} hk_flight_log;

#endif
