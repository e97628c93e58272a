/* SPDX-License-Identifier: Apache-2.0
 *
 * A libibverbs without a device, for ranks that are threads of one process. It checks keys, bounds,
 * states and queue depths, and aborts on what a device would punish.
 *
 *     mock0:1  RoCE; GIDs: link-local, a hole, IPv4 as v1, IPv4 as v2
 *     mock1:1  InfiniBand
 *     mock1:2  InfiniBand, down */
#ifndef TEST_MOCK_VERBS_H
#define TEST_MOCK_VERBS_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>

/* The library exports one under the name `mock_verbs`. */
typedef struct mock_verbs_control {
    _Atomic long fail_in;      /* the n-th fallible call from now fails; 0: none */
    _Atomic bool drop_packets; /* writes exhaust their retries */
    _Atomic bool drop_acks;    /* writes arrive, and never complete */
    _Atomic size_t max_pinned; /* bytes per protection domain; 0: no limit */
    _Atomic long objects;      /* that are not destroyed */
    _Atomic int timeout, retry_count, service_level, traffic_class, pkey_index,
        gid_index; /* last set */
} mock_verbs_control;

#endif
