/* SPDX-License-Identifier: Apache-2.0
 *
 * Estimates the latency within any group of hosts from a few round trips per host. The estimate is
 * the longest hop that it takes to connect them (single linkage). So a group within one site has a
 * low latency, and a single wrong measurement does not count where there is another path.
 *
 * What changes with the round trip:
 * - From 0.75 ms: small calls take one or two rounds. Large ones are pipelined, and TCP paces
 *   them. Queued calls send before the earlier ones finish, and sends before their receives are
 *   posted.
 * - From 2 ms: messages are striped, and a sender adds streams when socket buffers cap its rate.
 * - From 14 ms: reductions of up to 1 MiB per host avoid the ring, unless the job spans sites of
 *   several hosts. */
#ifndef HKI_LATENCY_H
#define HKI_LATENCY_H

#include "comm/comm.h"

enum { HKI_NEXT_HOSTS = 5 };

/* hki_link_report.flags */
enum {
    HKI_TUNE_OFF = 1,
    HKI_WIRE_AUTO = 2,
    HKI_SITE_NAMED = 4,
    HKI_SITE_AUTO = 8,
    HKI_SITE_OFF = 16,
    HKI_SITE_SLURM = 32,  /* it has an address in Slurm's topology */
    HKI_SITE_SWITCH = 64, /* `auto` or `off` is spelled like 1 or 0, which can be names too */
    HKI_SUBGROUP = 128    /* see hki_peers.is_subgroup */
};

/* Ranks exchange this in the last round of creation. 0 means unknown. */
typedef struct hki_link_report {
    uint32_t flags;
    uint32_t tuned_mark;         /* on one host: hki_tuned_mark */
    uint32_t mb_per_s, streams;  /* of its host's link */
    uint32_t latency_ns;         /* that its RDMA device states */
    uint32_t us[HKI_NEXT_HOSTS]; /* round trips to the hosts after its own */
} hki_link_report;

/* Fills us[] for the first rank of a host. Unless the bootstrap's connections show a LAN, it dials
 * those hosts, and waits for at most two round trips. The lock is not held. */
void hki_latency_measure(hk_comm *, hki_link_report *);
/* Stores the round trips of all ranks in the peer block, and the sites that a gap in them shows.
 * Returns false without memory. */
bool hki_latency_learn(hk_comm *, const hki_link_report *all);
/* Sets `latency_ns` in the layout of any communicator of that job. */
void hki_latency_apply(const hk_comm *, hki_layout *);

#endif
