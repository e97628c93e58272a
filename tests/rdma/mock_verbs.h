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

typedef struct mock_verbs_profile {
    const char *name;
    bool roce_only;          /* mock1 is down */
    bool inlines_one_piece;  /* irdma, rdma-core 37 to 43: further pieces are dropped */
    bool grants_less_inline; /* hns: accepts any size, and writes 32 back */
    bool slow_lookup;        /* RoCE: a queue pair's first steps to RTR time out */
    bool gid_moves;          /* link flaps: the v2 GID alternates between indices 3 and 1 */
    bool partitioned;        /* index 0 has a limited key, which reaches nobody */
    bool needs_grh;          /* InfiniBand virtual functions: IBV_QPF_GRH_REQUIRED */
    bool strict_ordering;    /* registration with relaxed ordering fails */
    bool foreign_ports;      /* containers: mock1 has 100 active RoCE ports without a GID */
} mock_verbs_profile;

/* MOCK_VERBS_PROFILE names one. CMake makes a conformance test of each row. */
static const mock_verbs_profile mock_verbs_profiles[] = {
    {"irdma", .roce_only = true, .inlines_one_piece = true},
    {"hns", .roce_only = true, .grants_less_inline = true},
    {"slow_lookup", .roce_only = true, .slow_lookup = true},
    {"link_flap", .roce_only = true, .gid_moves = true},
    {"partitioned", .partitioned = true},
    {"virtual_function", .needs_grh = true},
    {"strict_ordering", .strict_ordering = true},
    {"container", .foreign_ports = true},
};

/* The library exports one under the name `mock_verbs`. */
typedef struct mock_verbs_control {
    mock_verbs_profile profile; /* change it only while no device is open */
    /* Queues an asynchronous event, of which a context holds one. NULL stands for port 1. */
    void (*raise_event)(void *context, int type, void *element);
    _Atomic int transport_type; /* of all devices */
    _Atomic int lid;
    _Atomic bool keys_swapped, lookups_fail;
    _Atomic size_t truncate_from; /* pieces of this size or more lose a byte; 0: none */
    _Atomic int path_mtu;         /* last set */
    _Atomic long relaxed_regions; /* ever registered */
    _Atomic unsigned vectors;     /* a bit for each completion vector that was used */
    _Atomic long fail_in;         /* the n-th fallible call from now fails; 0: none */
    _Atomic bool drop_packets;    /* writes exhaust their retries */
    _Atomic bool drop_acks;       /* writes arrive, and never complete */
    _Atomic size_t max_pinned;    /* bytes per protection domain; 0: no limit */
    _Atomic long objects;         /* that are not destroyed */
    _Atomic int timeout, retry_count, service_level, traffic_class, pkey_index,
        gid_index; /* last set */
} mock_verbs_control;

#endif
