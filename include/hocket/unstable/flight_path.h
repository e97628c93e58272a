/* SPDX-License-Identifier: Apache-2.0
 * What a flight record holds of the network between two hosts. Releases before 0.7 have none. */
#ifndef HOCKET_UNSTABLE_FLIGHT_PATH_H
#define HOCKET_UNSTABLE_FLIGHT_PATH_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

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
    char host[42]; /* after its terminator comes the name of its site, if that has one and fits */
    /* HK_PATH_HAS_SITE and an id that is equal for the hosts that share an uplink, or 0. Earlier
     * releases have the end of `host` here, whose terminator leaves that bit clear. */
    uint16_t site;
} hk_path_end;

#define HK_PATH_HAS_SITE 0x8000

/* Returns "" if it is not known. */
static inline const char *hk_path_site_name(const hk_path_end *end)
{
    const size_t length = strlen(end->host);
    return end->host + length + (length + 1 < sizeof end->host);
}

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
    uint32_t sites; /* 1 or 2: the fault is in the uplink of the sites of the first so many ends */
    hk_path_end ends[2]; /* the second has no machine if the link of one host explains all paths */
    char summary[320];   /* a sentence without its period */
    char remedy[320];    /* likewise, with a command that confirms the fault */
} hk_path_verdict;

#endif
