/* SPDX-License-Identifier: Apache-2.0
 * What a flight record holds of the network between two hosts. Releases before 0.7 have none. */
#ifndef HOCKET_UNSTABLE_FLIGHT_PATH_H
#define HOCKET_UNSTABLE_FLIGHT_PATH_H

#include <stddef.h>
#include <stdint.h>

#define HK_FLIGHT_PATHS 32
#define HK_FLIGHT_OWN_PATHS 20 /* the first ones; the rest are faults that peers have reported */
#define HK_FLIGHT_FAULT_NS 3000000000ULL /* a fault that is not seen again for so long is over */

/* By severity. From HK_PATH_MTU on, no data passes. */
typedef enum hk_path_fault {
    HK_PATH_HEALTHY,
    HK_PATH_SLOW,
    HK_PATH_LOSSY,
    HK_PATH_MTU,
    HK_PATH_SILENT,
    HK_PATH_FAULTS
} hk_path_fault;

typedef struct hk_path_end {
    uint64_t machine;
    uint32_t rank; /* one of that host, as in hk_flight_peer */
    char host[44];
} hk_path_end;

/* The TCP connections of one process to one host, by TCP_INFO. Rates are in bytes per second. */
typedef struct hk_flight_path {
    hk_path_end from, to; /* to.machine is 0 in an unused entry */
    uint8_t address[16];  /* of `to`: IPv6, or IPv4-mapped */
    uint64_t sampled_unix_ns;
    uint64_t first_ns, last_ns; /* when the record's writer saw `fault`, or heard of it */
    uint64_t delivery_rate, expected_rate;
    uint32_t rtt_us, min_rtt_us;
    uint32_t unacknowledged_bytes;
    uint32_t retransmissions; /* of segments, in total */
    uint32_t loss_ppm;        /* their recent share */
    uint16_t mtu;
    uint16_t fault; /* the last hk_path_fault */
} hk_flight_path;

static inline int hk_flight_path_is_faulty(const hk_flight_path *p, uint64_t at_ns)
{
    return p->fault && p->first_ns <= at_ns && at_ns < p->last_ns + HK_FLIGHT_FAULT_NS;
}

typedef struct hk_path_verdict {
    hk_path_fault fault;
    hk_path_end ends[2]; /* the second has no machine if the link of one host explains all paths */
    char summary[320];   /* a sentence without its period */
    char remedy[320];    /* likewise, with a command that confirms the fault */
} hk_path_verdict;

/* Names the host or the pair of hosts behind `n` faulty paths, at least one. Not exported. */
void hk_tool_path_verdict(const hk_flight_path *const *, size_t n, int is_past, hk_path_verdict *);

#endif
