/* SPDX-License-Identifier: Apache-2.0
 *
 * Predicts how long a call takes, from the plans that will run it.
 *
 * The steps of all ranks form the checker's graph (plan/check.h), once for each chunk. Its edges
 * are what every executor keeps. Steps are done in the order of time: a CPU and each direction of a
 * host's link or a site's uplink do one thing at a time. All arithmetic is in whole numbers, so all
 * ranks that have the same rates predict the same time and can choose by it.
 *
 * Two chunks are in flight, or up to about a thousand with a high latency or sites. Between NUMA
 * nodes and L3 groups, a message counts once for each reader, although readers that share a cache
 * may fetch it once. The sender pays nothing for further readers, which flatters flat
 * broadcasts. */
#ifndef HKI_PREDICT_H
#define HKI_PREDICT_H

#include "algo/algo.h"

/* Between two ranks: of the same host, or of different ones. */
typedef struct hki_path {
    uint32_t message_ns; /* CPU time of each end for a message */
    uint32_t latency_ns; /* on its way */
    uint32_t copy_ps;    /* CPU time of each end for a byte */
} hki_path;

/* The link of each NUMA node or L3 group to the others, which its ranks share. */
typedef struct hki_interconnect {
    uint32_t latency_ns; /* added to that of `near` */
    uint32_t byte_ps;    /* in each direction */
} hki_interconnect;
/* By level. These are assumed, not measured. */
#define HKI_INTERCONNECTS_USUAL {{100, 20}, {100, 20}}

typedef struct hki_rates {
    hki_path near, far;
    uint32_t reduce_ps;      /* CPU time for a byte of each operand */
    uint32_t code_ps;        /* to encode or decode a byte, counted before encoding */
    uint32_t cpus;           /* of each host; 0: one for each rank */
    bool one_machine;        /* all hosts share these CPUs, as in a test */
    uint32_t link_ps;        /* time of a byte on a host's link, if the layout has no rates */
    hki_interconnect level[HKI_LEVELS];
    hki_interconnect uplink; /* of each site; its latency is added to that of `far` */
} hki_rates;
/* Of a usual machine at a network of 1 Gbit/s. */
#define HKI_RATES_USUAL                                                                            \
    {                                                                                              \
        .near = {100, 100, 100}, .far = {10000, 20000, 300}, .reduce_ps = 40, .code_ps = 150,      \
        .link_ps = 8400, .level = HKI_INTERCONNECTS_USUAL                                          \
    }

/* Returns the usual rates, with the layout's latency if it is known. Only RDMA devices state a low
 * one, and they cost the CPU as little as shared memory. */
static inline hki_rates hki_rates_of(const hki_layout *l)
{
    hki_rates rates = HKI_RATES_USUAL;
    if (l->latency_ns && !hki_layout_has_high_latency(l)) rates.far = rates.near;
    if (l->latency_ns) rates.far.latency_ns = l->latency_ns;
    return rates;
}

/* 0: no limit. */
static inline uint32_t hki_link_mb_per_s(const hki_rates *v)
{
    return v->link_ps ? 1000000 / v->link_ps : 0;
}

/* CPU time to send a message, in picoseconds. */
static inline uint64_t hki_send_ps(const hki_path *path, uint64_t bytes)
{
    return path->message_ns * UINT64_C(1000) + bytes * path->copy_ps;
}

/* And to read one. A reduction reads what is near where it lies. */
static inline uint64_t hki_read_ps(const hki_rates *v, bool far, bool reduces, uint64_t bytes)
{
    enum { TAKEN_LAST = 16384 }; /* the receiver takes the rest while the message still arrives */
    if (far) return hki_send_ps(&v->far, hki_min(bytes, TAKEN_LAST));
    return hki_send_ps(&v->near, reduces ? 0 : bytes);
}

/* What is busy for the longest time. */
typedef enum hki_limit {
    HKI_LIMIT_CPU,
    HKI_LIMIT_LINK, /* of a host */
    HKI_LIMIT_UPLINK,
    HKI_LIMIT_LEVEL /* plus a hki_level: the link of a group */
} hki_limit;

typedef struct hki_prediction {
    uint64_t ns;
    hki_limit limit;
    uint32_t which;   /* the link's host, site or group; the CPU's rank, or number if shared */
    uint32_t percent; /* of the time it is busy */
} hki_prediction;

/* plans as for hki_check, which must have proven them. slot_bytes: of the longest message. false:
 * no memory. */
bool hki_predict(hki_plan *const *plans, uint32_t ranks, size_t slot_bytes, const hki_rates *,
                 hki_prediction *);

/* Of more ranks the plans take too long to write for a choice. */
enum { HKI_PREDICTED_RANKS = 32 };
/* Nanoseconds that a call takes by an algorithm that can do it. UINT64_MAX: no memory, more ranks,
 * or a vector variant. */
uint64_t hki_predict_call(const hki_algo *, const hki_call *, size_t slot_bytes, const hki_rates *);

#endif
