/* SPDX-License-Identifier: Apache-2.0 */
#include "tune/choose.h"

#include "algo/order.h"
#include "algo/sites.h"
#include "tune/predict.h"
#include "tune/window.h"

#include <stdio.h>
#include <string.h>

typedef struct rule {
    hki_op op;          /* HKI_SCAN: also HKI_EXSCAN */
    unsigned where;     /* any of these places, and what else must be so */
    uint32_t max_ranks; /* with HOSTS: hosts */
    size_t max_bytes;
    const char *name;
} rule;

#define ANY UINT32_MAX
#define LONG_CHAIN 32 /* hosts along which 16-bit sums are not passed on */
#define KIB(n) ((size_t)(n) << 10)
#define MIB(n) ((size_t)(n) << 20)
#define SMALL_SITE_BYTES KIB(64) /* up to which rounds cost more than bytes on an uplink */
/* Above this size, up to so many hosts sum around a ring. That costs them little on one switch, and
 * other orders cross an undetected uplink several times as often. */
#define RING_BYTES KIB(768)
#define RING_HOSTS 16
#define UNEVEN_RING_BYTES KIB(2) /* for each rank, above which unevenly placed groups do so */
#define PREDICTED_BYTES KIB(256) /* from which unequal links choose by predicted time */
/* Rate times latency of the TCP links on which the rules were tuned. */
#define TUNED_IN_FLIGHT_BYTES KIB(32)
#define MAX_SCALE 4
#define DISTANT_NS 7000000
/* If the rate is unknown. It is low, since too many bytes cost more than one more round. */
#define ASSUMED_MB_PER_S 25
#define ASSUMED_GATHER_MB_PER_S 125 /* an all_gather in one round sends no more bytes */
#define CROSSINGS_HOSTS 256         /* the plans of more take too long to build */
#define BLOCK_ELEMS 65536 /* enough for every algorithm to cut a vector into all its parts */
#define FEW_RANKS 8 /* local rules for more ranks come from the predictor, not from measurements */
enum {
    /* Whether or not there is a CPU for each rank. */
    LOCAL = HKI_LOCAL | HKI_LOCAL_OVERSUBSCRIBED,
    REMOTE = HKI_REMOTE | HKI_REMOTE_OVERSUBSCRIBED,
    OVERSUBSCRIBED = HKI_LOCAL_OVERSUBSCRIBED | HKI_REMOTE_OVERSUBSCRIBED,
    ALL = LOCAL | REMOTE,
    POWERS = 1 << 8,    /* the ranks are a power of two */
    HOSTS = 1 << 9,     /* there are several hosts, and several ranks on some */
    PER_LINK = 1 << 10, /* max_bytes are those of a host that sends the vector to each other one */
    PER_HOST = 1 << 11, /* max_bytes are those of a host's part of the vector */
    PER_RANK = 1 << 12, /* max_bytes are those of a rank's part of the vector */
    SUMMED = 1 << 13,   /* max_bytes are those of all ranks' vectors together */
    MANY = 1 << 14,     /* there are more than FEW_RANKS */
    GROUPS = 1 << 15,   /* the host has NUMA nodes or L3 groups of HKI_LAYOUT_GROUP ranks */
    LATENCY = 1 << 16,  /* the links have a high latency */
    FAR = REMOTE | LATENCY,
    SCALED = 1 << 17,  /* max_bytes are percent of rate times latency */
    DISTANT = 1 << 18, /* see is_distant */
    FLAT = 1 << 19,    /* each host has one rank */
    UNEVEN = 1 << 20   /* see hki_layout.is_uneven */
};

/* First match wins; a rule whose algorithm is not there or cannot do the call is passed over. Where
 * ranks outnumber CPUs, what counts for small vectors is not the number of rounds but the number of
 * messages of all ranks together: every one wakes somebody. A ring of many hosts has too many
 * rounds for short parts (simulated, from 256 hosts on). For long parts it is as good as others on
 * one switch, and better where few links leave a switch. */
static const rule rules[] = {
    /* High latency. Large vectors take a ring: it crosses an uplink least often, and does not wait
     * for the slowest of many competing TCP flows. Tuned on emulated links of 100 Mbit/s and
     * 1 Gbit/s with CUBIC. */
    {HKI_ALL_REDUCE, FAR | HOSTS | SCALED | PER_LINK, HKI_DIRECT_PEERS, 100, "leaders"},
    {HKI_ALL_REDUCE, FAR | HOSTS | PER_HOST, HKI_DIRECT_PEERS, KIB(128), "hierarchical_direct"},
    {HKI_ALL_REDUCE, FAR | HOSTS | PER_HOST | DISTANT, HKI_DIRECT_PEERS, MIB(1),
     "hierarchical_direct"},
    {HKI_ALL_REDUCE, FAR | HOSTS, HKI_DIRECT_PEERS, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_REDUCE, FAR, 2, SIZE_MAX, "one_shot"},
    {HKI_ALL_REDUCE, FAR | SCALED | SUMMED, HKI_DIRECT_PEERS, 150, "one_shot"},
    {HKI_ALL_REDUCE, FAR | PER_HOST, HKI_DIRECT_PEERS, KIB(128), "direct"},
    {HKI_ALL_REDUCE, FAR | PER_HOST | DISTANT, HKI_DIRECT_PEERS, MIB(1), "direct"},
    {HKI_ALL_REDUCE, FAR, HKI_DIRECT_PEERS, SIZE_MAX, "ring"},
    {HKI_REDUCE_SCATTER, FAR | HOSTS | PER_HOST, HKI_DIRECT_PEERS, KIB(128), "hierarchical_direct"},
    {HKI_REDUCE_SCATTER, FAR | HOSTS | PER_HOST | DISTANT, HKI_DIRECT_PEERS, MIB(1),
     "hierarchical_direct"},
    {HKI_REDUCE_SCATTER, FAR | PER_HOST, HKI_DIRECT_PEERS, KIB(128), "direct"},
    {HKI_REDUCE_SCATTER, FAR | PER_HOST | DISTANT, HKI_DIRECT_PEERS, MIB(1), "direct"},
    {HKI_ALL_GATHER, FAR | SCALED, HKI_DIRECT_PEERS, 100, "direct"},
    {HKI_ALL_GATHER, FAR | FLAT | SCALED | PER_HOST, HKI_DIRECT_PEERS, 200, "direct"},
    {HKI_ALL_GATHER, FAR | FLAT, HKI_DIRECT_PEERS, SIZE_MAX, "ring"},
    {HKI_ALL_TO_ALL, FAR, HKI_DIRECT_PEERS, SIZE_MAX, "direct"},
    {HKI_BROADCAST, FAR | SCALED | SUMMED, HKI_DIRECT_PEERS, 300, "direct"},
    {HKI_BROADCAST, FAR | FLAT | SCALED, ANY, 150, "binomial"},
    {HKI_BROADCAST, FAR | FLAT, 4, SIZE_MAX, "chain"},
    {HKI_REDUCE, FAR | SUMMED, HKI_DIRECT_PEERS, KIB(64), "direct"},
    {HKI_REDUCE, FAR | SUMMED | DISTANT, HKI_DIRECT_PEERS, MIB(2), "direct"},
    {HKI_SCAN, FAR | SUMMED, HKI_DIRECT_PEERS, KIB(64), "direct"},
    {HKI_BARRIER, FAR, HKI_DIRECT_PEERS, SIZE_MAX, "direct"},
    {HKI_BARRIER, ALL, ANY, SIZE_MAX, "dissemination"},

    /* Whichever consecutive ranks share a link, a ring crosses it only once per phase. */
    {HKI_ALL_REDUCE, REMOTE | UNEVEN, ANY, KIB(8), "recursive_doubling"},
    {HKI_ALL_REDUCE, REMOTE | UNEVEN | PER_RANK, ANY, UNEVEN_RING_BYTES, "halving_doubling"},
    {HKI_ALL_REDUCE, REMOTE | UNEVEN, ANY, SIZE_MAX, "ring"},
    {HKI_REDUCE_SCATTER, REMOTE | UNEVEN | PER_RANK, ANY, UNEVEN_RING_BYTES, "circulant"},
    {HKI_REDUCE_SCATTER, REMOTE | UNEVEN, ANY, SIZE_MAX, "ring"},
    {HKI_REDUCE_SCATTER_V, REMOTE | UNEVEN | PER_RANK, ANY, UNEVEN_RING_BYTES, "direct"},
    {HKI_REDUCE_SCATTER_V, REMOTE | UNEVEN, ANY, SIZE_MAX, "ring"},

    {HKI_ALL_REDUCE, REMOTE | HOSTS | PER_LINK, ANY, KIB(64), "leaders"},
    {HKI_ALL_REDUCE, REMOTE | HOSTS, 3, SIZE_MAX, "hierarchical_circulant"},
    /* More hosts may form sites. A ring is faster between these, so it must define the bits. */
    {HKI_ALL_REDUCE, REMOTE | HOSTS, RING_HOSTS, RING_BYTES, "hierarchical_circulant"},
    {HKI_ALL_REDUCE, REMOTE | HOSTS, RING_HOSTS, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_REDUCE, REMOTE | HOSTS | PER_HOST, ANY, KIB(64), "hierarchical_circulant"},
    {HKI_ALL_REDUCE, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_REDUCE, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_ALL_REDUCE, ALL & ~OVERSUBSCRIBED, 2, KIB(48), "one_shot"},
    {HKI_ALL_REDUCE, HKI_REMOTE_OVERSUBSCRIBED, ANY, KIB(64), "reduce_broadcast"},
    {HKI_ALL_REDUCE, HKI_LOCAL_OVERSUBSCRIBED, ANY, KIB(48), "reduce_broadcast"},
    {HKI_ALL_REDUCE, HKI_LOCAL, 4, KIB(8), "one_shot"},
    {HKI_ALL_REDUCE, HKI_LOCAL | SUMMED, 12, KIB(32), "one_shot"},
    {HKI_ALL_REDUCE, HKI_LOCAL, ANY, KIB(2), "recursive_doubling"},
    {HKI_ALL_REDUCE, HKI_LOCAL | GROUPS, ANY, 128, "grid"},
    {HKI_ALL_REDUCE, HKI_LOCAL | GROUPS, 64, 512, "leaders"},
    {HKI_ALL_REDUCE, HKI_LOCAL | MANY | POWERS | PER_RANK, ANY, 256, "halving_doubling"},
    {HKI_ALL_REDUCE, HKI_LOCAL | MANY | GROUPS | PER_RANK, ANY, KIB(3), "grid"},
    {HKI_ALL_REDUCE, HKI_LOCAL | GROUPS | PER_RANK, ANY, KIB(32), "hierarchical_circulant"},
    {HKI_ALL_REDUCE, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_REDUCE, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_ALL_REDUCE, HKI_LOCAL | SUMMED, 16, KIB(32), "one_shot"},
    {HKI_ALL_REDUCE, HKI_LOCAL | MANY | PER_RANK, ANY, 768, "circulant"},
    {HKI_ALL_REDUCE, HKI_LOCAL | MANY | PER_RANK, ANY, KIB(2), "grid"},
    {HKI_ALL_REDUCE, HKI_LOCAL, HKI_WINDOW_MAX_SLOTS, SIZE_MAX, "direct"},
    {HKI_ALL_REDUCE, HKI_LOCAL, ANY, SIZE_MAX, "grid"},
    {HKI_ALL_REDUCE, LOCAL, ANY, SIZE_MAX, "direct"},
    {HKI_ALL_REDUCE, HKI_REMOTE, 2, KIB(512), "one_shot"},
    {HKI_ALL_REDUCE, HKI_REMOTE, ANY, KIB(16), "recursive_doubling"},
    {HKI_ALL_REDUCE, HKI_REMOTE | POWERS, ANY, KIB(256), "halving_doubling"},
    {HKI_ALL_REDUCE, REMOTE, RING_HOSTS, RING_BYTES, "circulant"},
    {HKI_ALL_REDUCE, REMOTE, RING_HOSTS, SIZE_MAX, "ring"},
    {HKI_ALL_REDUCE, REMOTE, ANY, MIB(1), "circulant"},
    {HKI_ALL_REDUCE, REMOTE | PER_HOST, ANY, KIB(64), "circulant"},
    {HKI_ALL_REDUCE, REMOTE, ANY, SIZE_MAX, "ring"},
    {HKI_ALL_REDUCE, REMOTE, 8, KIB(2), "one_shot"}, /* from here on: with few roundings */
    {HKI_ALL_REDUCE, REMOTE, 8, SIZE_MAX, "hierarchical_direct"},
    /* Rows of consecutive hosts keep most of the traffic off an uplink that is not declared. */
    {HKI_ALL_REDUCE, REMOTE | MANY, ANY, SIZE_MAX, "grid"},
    {HKI_ALL_REDUCE, REMOTE | PER_HOST, ANY, KIB(16), "grid"},
    {HKI_ALL_REDUCE, REMOTE, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_ALL_REDUCE, REMOTE, ANY, SIZE_MAX, "direct"},

    {HKI_ALL_GATHER, HKI_LOCAL | MANY | PER_RANK, ANY, 192, "bruck"},
    {HKI_ALL_GATHER, HKI_LOCAL | GROUPS, ANY, KIB(32), "direct"},
    {HKI_ALL_GATHER, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_GATHER, HKI_LOCAL, 20, SIZE_MAX, "direct"},
    {HKI_ALL_GATHER, HKI_LOCAL | PER_RANK, ANY, 512, "bruck"},
    {HKI_ALL_GATHER, LOCAL, ANY, SIZE_MAX, "direct"},
    {HKI_ALL_GATHER, REMOTE | HOSTS, ANY, KIB(16), "bruck"},
    {HKI_ALL_GATHER, REMOTE | HOSTS | PER_HOST, ANY, KIB(1), "bruck"},
    {HKI_ALL_GATHER, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_GATHER, HKI_REMOTE_OVERSUBSCRIBED, 4, KIB(128), "recursive_doubling"},
    {HKI_ALL_GATHER, REMOTE, ANY, KIB(256), "bruck"},
    {HKI_ALL_GATHER, REMOTE | PER_HOST, ANY, KIB(32), "bruck"},
    {HKI_ALL_GATHER, REMOTE, ANY, SIZE_MAX, "ring"},
    {HKI_ALL_GATHER_V, REMOTE | HOSTS, ANY, KIB(16), "direct"},
    {HKI_ALL_GATHER_V, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_GATHER_V, HKI_LOCAL | GROUPS, ANY, KIB(32), "direct"},
    {HKI_ALL_GATHER_V, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_ALL_GATHER_V, ALL, ANY, SIZE_MAX, "direct"},

    {HKI_REDUCE_SCATTER, HKI_LOCAL | MANY | GROUPS | POWERS | PER_RANK, ANY, KIB(1),
     "recursive_halving"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL | MANY, ANY, KIB(16), "circulant"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL | GROUPS, HKI_WINDOW_MAX_SLOTS, KIB(32), "direct"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL | MANY | PER_RANK, ANY, KIB(4), "circulant"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL, HKI_WINDOW_MAX_SLOTS, SIZE_MAX, "direct"},
    {HKI_REDUCE_SCATTER, HKI_LOCAL, ANY, SIZE_MAX, "ring"},
    {HKI_REDUCE_SCATTER, LOCAL, ANY, SIZE_MAX, "direct"},
    {HKI_REDUCE_SCATTER, REMOTE | HOSTS, 8, KIB(256), "hierarchical_direct"},
    {HKI_REDUCE_SCATTER, REMOTE | HOSTS | PER_HOST, ANY, KIB(16), "recursive_halving"},
    {HKI_REDUCE_SCATTER, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_REDUCE_SCATTER, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_REDUCE_SCATTER, HKI_REMOTE_OVERSUBSCRIBED, 3, KIB(128), "recursive_halving"},
    {HKI_REDUCE_SCATTER, HKI_REMOTE_OVERSUBSCRIBED, ANY, KIB(512), "circulant"},
    {HKI_REDUCE_SCATTER, HKI_REMOTE, 8, RING_BYTES, "direct"},
    {HKI_REDUCE_SCATTER, REMOTE, RING_HOSTS, RING_BYTES, "circulant"},
    {HKI_REDUCE_SCATTER, REMOTE, RING_HOSTS, SIZE_MAX, "ring"},
    {HKI_REDUCE_SCATTER, REMOTE | PER_HOST, ANY, KIB(64), "circulant"},
    {HKI_REDUCE_SCATTER, REMOTE, ANY, SIZE_MAX, "ring"},
    {HKI_REDUCE_SCATTER, REMOTE, ANY, SIZE_MAX, "direct"},
    {HKI_REDUCE_SCATTER_V, REMOTE | HOSTS, ANY, KIB(16), "direct"},
    {HKI_REDUCE_SCATTER_V, REMOTE | HOSTS, ANY, KIB(256), "hierarchical_direct"},
    {HKI_REDUCE_SCATTER_V, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_REDUCE_SCATTER_V, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_REDUCE_SCATTER_V, HKI_LOCAL | GROUPS, ANY, KIB(32), "direct"},
    {HKI_REDUCE_SCATTER_V, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_ring"},
    {HKI_REDUCE_SCATTER_V, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_direct"},
    {HKI_REDUCE_SCATTER_V, ALL, ANY, SIZE_MAX, "direct"},

    {HKI_BROADCAST, REMOTE | HOSTS | PER_HOST, ANY, KIB(16), "binomial"},
    {HKI_BROADCAST, REMOTE | HOSTS, ANY, SIZE_MAX, "hierarchical_chain"},
    {HKI_BROADCAST, REMOTE, ANY, KIB(64), "binomial"},
    {HKI_BROADCAST, REMOTE | PER_HOST, ANY, KIB(16), "scatter_all_gather"},
    {HKI_BROADCAST, REMOTE, ANY, SIZE_MAX, "chain"},
    {HKI_BROADCAST, HKI_LOCAL | GROUPS, ANY, SIZE_MAX, "hierarchical_chain"},
    {HKI_BROADCAST, LOCAL, ANY, SIZE_MAX, "binomial"},
    {HKI_REDUCE, REMOTE | PER_HOST, ANY, KIB(16), "binomial"},
    {HKI_REDUCE, REMOTE, ANY, SIZE_MAX, "hierarchical_chain"},
    {HKI_REDUCE, ALL, ANY, SIZE_MAX, "binomial"},
    {HKI_REDUCE, ALL, ANY, SIZE_MAX, "direct"},

    {HKI_ALL_TO_ALL, HKI_LOCAL | MANY | PER_RANK, ANY, 128, "bruck"},
    {HKI_ALL_TO_ALL, LOCAL, ANY, KIB(16), "direct"},
    {HKI_ALL_TO_ALL, HKI_LOCAL_OVERSUBSCRIBED, ANY, MIB(1), "direct"},
    {HKI_ALL_TO_ALL, HKI_REMOTE_OVERSUBSCRIBED, ANY, KIB(64), "bruck"},
    {HKI_ALL_TO_ALL, HKI_REMOTE, ANY, KIB(2), "bruck"},
    {HKI_ALL_TO_ALL, HKI_REMOTE, 8, SIZE_MAX, "pairwise"},
    {HKI_ALL_TO_ALL, HKI_REMOTE | PER_HOST, ANY, KIB(4), "bruck"},
    {HKI_ALL_TO_ALL, ALL, ANY, SIZE_MAX, "pairwise"},

    {HKI_SCAN, HKI_LOCAL, 8, KIB(2), "direct"},
    {HKI_SCAN, HKI_LOCAL, ANY, KIB(128), "recursive_doubling"},
    {HKI_SCAN, REMOTE | PER_HOST, ANY, KIB(16), "recursive_doubling"},
    {HKI_SCAN, ALL, ANY, SIZE_MAX, "chain"},
    {HKI_SCAN, ALL, ANY, SIZE_MAX, "recursive_doubling"},
    {HKI_SCAN, ALL, ANY, SIZE_MAX, "direct"},
};

hki_where hki_where_of(bool leaves_host, bool oversubscribed)
{
    if (oversubscribed) return leaves_host ? HKI_REMOTE_OVERSUBSCRIBED : HKI_LOCAL_OVERSUBSCRIBED;
    return leaves_host ? HKI_REMOTE : HKI_LOCAL;
}

/* Returns whether rounds cost more than what a ring saves on uplinks. */
static bool is_distant(const hki_layout *l)
{
    return l->latency_ns >= DISTANT_NS && !(l->sites && l->sites->most + 1 < l->hosts);
}

/* Returns rate times latency of high-latency links. The limits keep each SCALED reduction within
 * the sizes of the rules after it. */
static size_t bytes_in_flight(const hki_layout *l, hki_op op)
{
    const uint64_t assumed = op == HKI_ALL_GATHER ? ASSUMED_GATHER_MB_PER_S : ASSUMED_MB_PER_S,
                   rate = l->slowest_rate ? l->slowest_rate : assumed;
    return hki_min(rate * (l->latency_ns / 1000), is_distant(l) ? MIB(1) : KIB(256));
}

size_t hki_choice_bytes(const hki_call *c)
{
    const size_t *const counts = hki_agreed_counts(c);
    size_t elems = c->count * (hki_ops[c->op].in.is == HKI_VECTOR ? 1 : c->ranks);
    for (uint32_t r = 0; counts && r < c->ranks; r++)
        elems += counts[r];
    return elems * hki_dtype_size(c->dtype);
}

/* Sums of f16 and bf16 that all ranks get are to be rounded once, or, where that halves what links
 * between hosts carry or saves most messages, twice. An average of f16 is rounded once, on any
 * rank: a partial sum may be too large for f16, though the average is not. */
static bool rounds_too_often(const hki_algo *a, const hki_call *c)
{
    /* A chain rounds on each host: a sum of ones in bf16 would never exceed 256. */
    const bool chain = c->op == HKI_REDUCE && !strcmp(a->name, "hierarchical_chain");
    const bool shared = !hki_op_rooted(c->op);
    const bool narrow = hki_dtype_is_float(c->dtype) && hki_dtype_size(c->dtype) < sizeof(float);
    if (!hki_op_reduces(c->op) || c->ranks <= 2 || !narrow) return false;
    if (c->dtype == HK_F16 && c->red.scaling) return !(a->traits & HKI_REDUCES_ONCE);
    if (hki_op_scans(c->op)) return !strcmp(a->name, "chain") && c->ranks > LONG_CHAIN;
    if (a->order == HKI_ORDER_RING && c->layout && c->layout->rounds_per_rank)
        return hki_choice_bytes(c) <= UNEVEN_RING_BYTES * c->ranks;
    if (chain) return (c->layout ? c->layout->hosts : c->ranks) > LONG_CHAIN;
    return shared && !(a->traits & (HKI_REDUCES_ONCE | HKI_REDUCES_TWICE | HKI_REDUCES_PER_LEVEL));
}

/* Reductions that all associate in rank order give the same bits whatever the algorithm, chunk or
 * transport. */
static bool able(const hki_algo *a, const hki_call *c, bool strict)
{
    if (strict && hki_op_reduces(c->op) && c->ranks > 2 && !(a->traits & HKI_REDUCES_ONCE))
        return false;
    return !hki_algo_objection(a, c);
}

/* Can it do the call, and well enough? strict: with results that do not depend on the choice. */
static bool suits(const hki_algo *a, const hki_call *c, hki_wish wish, bool strict)
{
    return a && !hki_wish_excludes(wish, a) && able(a, c, strict) && !rounds_too_often(a, c);
}

/* Where fewer rounds stop paying for more bytes, that size is proportional to the link's
 * bandwidth-delay product. */
static size_t scale_to_link(size_t bytes, const hki_layout *l)
{
    if (!l || !l->latency_ns || hki_layout_has_high_latency(l) || bytes == SIZE_MAX) return bytes;
    const uint64_t in_flight = (uint64_t)l->slowest_rate * l->latency_ns / 1000;
    return bytes *
           hki_min(hki_max(in_flight, TUNED_IN_FLIGHT_BYTES / MAX_SCALE),
                   TUNED_IN_FLIGHT_BYTES * MAX_SCALE) /
           TUNED_IN_FLIGHT_BYTES;
}

static bool has_groups(const hki_layout *l)
{
    const hki_layout *groups = hki_layout_outermost(l);
    return groups != l && groups->most >= HKI_LAYOUT_GROUP;
}

static bool fits_high_latency(unsigned where, const hki_call *c)
{
    const hki_layout *l = c->layout;
    if (!hki_layout_has_high_latency(l)) return false;
    if ((where & DISTANT) && !is_distant(l)) return false;
    return !(where & FLAT) || !hki_layout_hierarchical(l);
}

/* Returns whether large calls choose by predicted time. */
static bool predicts(const hki_call *c)
{
    return c->layout && c->layout->rate && !hki_op_has_counts(c->op);
}

/* Returns the largest size that a rule covers; 0: it is not for this call at any size. */
static size_t limit_of(const rule *r, const hki_call *c, hki_where where)
{
    const hki_layout *l = c->layout;
    const uint32_t hosts = l ? l->hosts : c->ranks;
    if (r->op != (c->op == HKI_EXSCAN ? HKI_SCAN : c->op) || !(r->where & where)) return 0;
    if ((r->where & HOSTS) && !hki_layout_hierarchical(l)) return 0;
    if ((r->where & UNEVEN) && !(l && l->is_uneven)) return 0;
    if ((r->where & MANY) && c->ranks <= FEW_RANKS) return 0;
    if ((r->where & GROUPS) && !has_groups(l)) return 0;
    if ((r->where & POWERS) && (c->ranks & (c->ranks - 1))) return 0;
    if ((r->where & HOSTS ? hosts : c->ranks) > r->max_ranks) return 0;
    if ((r->where & LATENCY) && !fits_high_latency(r->where, c)) return 0;
    const size_t max_bytes = l && (r->where & SCALED)
                                 ? bytes_in_flight(l, c->op) * r->max_bytes / 100
                                 : scale_to_link(r->max_bytes, l);
    if (r->where & SUMMED) return max_bytes / c->ranks;
    if (r->where & PER_RANK) return max_bytes * c->ranks;
    if (r->where & PER_HOST) return (max_bytes + 1) * hosts - 1;
    return r->where & PER_LINK ? max_bytes / (hosts - 1) : max_bytes;
}

/* Ranks of one host only: nothing else is measured. */
static const hki_algo *by_measurement(const hki_tuned *t, const hki_call *c, hki_where where,
                                      hki_wish wish, bool strict)
{
    const size_t bytes = hki_choice_bytes(c);
    for (uint32_t i = 0; t && i < t->n; i++) {
        const hk_tool_tuned *k = &t->choice[i];
        if (k->ranks != c->ranks || bytes < k->from || bytes > k->to ||
            where != hki_where_of(false, k->oversubscribed) || strcmp(k->op, hki_op_name(c->op)))
            continue;
        const hki_algo *a = hki_algo_find(c->op, k->algorithm);
        if (suits(a, c, wish, strict)) return a;
    }
    return NULL;
}

static const hki_algo *if_it_suits(const char *name, const hki_call *c, hki_wish wish, bool strict)
{
    const hki_algo *a = hki_algo_find(c->op, name);
    return suits(a, c, wish, strict) && hki_order_matches(a, c) ? a : NULL;
}

/* With declared sites, the choice does not depend on the links, so neither do the bits. */
static const hki_algo *by_sites(const hki_call *c, hki_wish wish, bool strict)
{
    const hki_layout *l = c->layout;
    if (!l || !l->sites || !hki_algo_find(c->op, "site_direct")) return NULL;
    if (c->op == HKI_BARRIER && hki_layout_has_high_latency(l) && c->ranks <= HKI_DIRECT_PEERS)
        return NULL; /* `direct` pays the delay only once */
    const bool is_large = hki_choice_bytes(c) > SMALL_SITE_BYTES, uses_sites = hki_sites_of(c);
    const hki_algo *a = NULL;
    if (is_large && hki_op_rooted(c->op)) a = if_it_suits("hierarchical_chain", c, wish, strict);
    if (!a && is_large && uses_sites) a = if_it_suits("site_ring", c, wish, strict);
    if (!a && uses_sites && (is_large || l->declares_sites || hki_layout_has_high_latency(l)))
        a = if_it_suits("site_direct", c, wish, strict);
    return a;
}

/* Returns a figure that is proportional to what an algorithm sends between the call's sites, from
 * its plans for one rank per host. It does not depend on size or rank; 0 without memory. */
static uint64_t crossings_of(const hki_algo *a, const hki_call *given, bool declares_sites)
{
    const hki_layout *sites = given->layout->sites;
    const uint32_t hosts = sites->ranks;
    uint32_t key[hosts];
    for (uint32_t h = 0; h < hosts; h++)
        key[h] = h;
    hki_layout *l = hki_layout_new(hosts, key);
    if (!l) return 0;
    hki_layout_set_sites(l, sites->host, declares_sites);
    hki_call c = {.op = given->op == HKI_REDUCE_SCATTER_V ? HKI_REDUCE_SCATTER : given->op,
                  .ranks = hosts,
                  .root = given->layout->host[given->root],
                  .dtype = given->dtype,
                  .red = given->red,
                  .layout = l,
                  .codec = given->codec};
    c.count = (size_t)BLOCK_ELEMS * (hki_ops[c.op].in.is == HKI_VECTOR ? hosts : 1);
    hki_plan plan = {0};
    uint64_t elems = 0;
    for (; c.rank < hosts && !hki_algo_plan(a, &c, &plan); c.rank++)
        elems += hki_plan_sent_to_other_sites(&plan);
    hki_plan_fini(&plan);
    hki_free(l);
    return c.rank == hosts ? elems : 0;
}

/* For a large sum whose bits must not depend on the sites. Returns the algorithm with those bits
 * that crosses the uplinks least, or NULL without memory. */
static const hki_algo *by_crossings(const hki_call *c, const hki_algo *usual, hki_wish wish,
                                    bool strict)
{
    const hki_layout *l = c->layout;
    if (!l || !l->sites || l->hosts > HKI_DIRECT_PEERS || hki_choice_bytes(c) <= SMALL_SITE_BYTES ||
        !hki_op_reduces(c->op) || hki_op_scans(c->op))
        return usual;
    const bool by_host = hki_layout_hierarchical(l);
    const hki_algo *const candidates[] = {
        usual, c->reference, if_it_suits(by_host ? "hierarchical_ring" : "ring", c, wish, strict),
        if_it_suits(by_host ? "hierarchical_direct" : "direct", c, wish, strict)};
    const hki_algo *best = NULL;
    uint64_t least = UINT64_MAX;
    for (size_t i = 0; i < HKI_COUNT(candidates); i++) {
        if (!candidates[i] || candidates[i] == best) continue;
        const uint64_t crossings = crossings_of(candidates[i], c, l->declares_sites);
        if (!crossings) return NULL; /* ranks must not choose differently */
        if (crossings < least) best = candidates[i];
        least = hki_min(least, crossings);
    }
    return best;
}

double hki_site_gain(const hki_algo *a, const hki_call *c, hki_wish wish, bool strict)
{
    const hki_layout *l = c->layout;
    if (!l || !l->sites || l->declares_sites || l->hosts > CROSSINGS_HOSTS ||
        hki_choice_bytes(c) <= SMALL_SITE_BYTES)
        return 0;
    const hki_algo *declared = if_it_suits("site_direct", c, wish, strict);
    if (!declared || hki_sites_of(c) || (wish < HKI_WISH_NOT && hki_wish_at(wish, 0))) return 1;
    const uint64_t least = crossings_of(declared, c, true);
    return least ? (double)crossings_of(a, c, false) / (double)least : 0;
}

static const hki_algo *by_rules(const hki_call *c, hki_where where, hki_wish wish, bool strict)
{
    const size_t bytes = hki_choice_bytes(c);
    for (size_t i = 0; i < HKI_COUNT(rules); i++) {
        const rule *r = &rules[i];
        if (hki_max(bytes, 1) > limit_of(r, c, where)) continue;
        const hki_algo *a = hki_algo_find(c->op, r->name);
        if (!suits(a, c, wish, strict)) continue;
        if (hki_order_matches(a, c)) return a;
        if (!(r->where & LATENCY) && !hki_call_model(c)) break;
    }
    return c->reference;
}

static const hki_algo *first_able(const hki_call *c, hki_wish wish, bool strict)
{
    HKI_EACH_ALGO (a, c->op)
        if (!hki_wish_excludes(wish, a) && able(a, c, strict)) return a;
    return NULL;
}

/* Where the links of hosts differ, no table says which algorithm is the fastest. The plans of all
 * ranks tell it. `usual` stays unless another one gains enough. NULL: no memory. */
static const hki_algo *by_time(const hki_call *c, hki_where where, const hki_algo *usual,
                               hki_wish wish, bool strict)
{
    const hki_rates rates = hki_rates_of(c->layout);
    const size_t slot_bytes = hki_message_bytes(c, 0, hki_usual_slot_bytes(where));
    if (c->ranks > HKI_PREDICTED_RANKS) return usual;
    const hki_algo *best = usual;
    uint64_t least = hki_predict_call(usual, c, slot_bytes, &rates);
    if (least == UINT64_MAX) return NULL; /* ranks must not choose differently */
    least -= least / 10; /* a better one must be faster by more than predictions are wrong */
    for (const hki_algo *const *a = hki_algos; *a; a++) {
        if (*a == usual || ((*a)->traits & HKI_BY_SITE) || !suits(*a, c, wish, strict) ||
            !hki_order_matches(*a, c))
            continue;
        const uint64_t t = hki_predict_call(*a, c, slot_bytes, &rates);
        if (t == UINT64_MAX) return NULL;
        if (t < least) best = *a;
        least = hki_min(least, t);
    }
    return best;
}

hk_status hki_choose(const hki_call *c, hki_where where, const hki_tuned *tuned, hki_wish wish,
                     bool strict, const hki_algo **algo, char error[160])
{
    HKI_ASSERT(where && !(where & (where - 1))); /* one place */
    const hki_algo *forced = wish < HKI_WISH_NOT ? hki_wish_at(wish, 0) : NULL;
    for (unsigned k = 0; forced && (*algo = hki_wish_at(wish, k)); k++)
        if (able(*algo, c, strict)) return HK_OK;
    const hki_algo *a = by_measurement(tuned, c, where, wish, strict);
    if (!a) a = by_sites(c, wish, strict);
    const bool is_decided = a || forced;
    if (!a) a = by_rules(c, where, wish, strict);
    if (a && !is_decided && !(a = by_crossings(c, a, wish, strict))) {
        *algo = NULL;
        return HK_NO_MEMORY;
    }
    if (!a) a = first_able(c, wish, strict);
    *algo = forced ? NULL : a;
    if (*algo && predicts(c) && hki_choice_bytes(c) >= PREDICTED_BYTES) {
        *algo = by_time(c, where, a, wish, strict);
        if (!*algo) return HK_NO_MEMORY;
    }
    if (*algo) return HK_OK;
    const char *why = forced ? hki_algo_objection(forced, c)
                             : "no algorithm of this build can do it";
    snprintf(error, 160, "%s%s: %.90s%s%s", hki_op_name(c->op),
             forced ? " by the forced algorithm" : "",
             why ? why
                 : "strict determinism excludes its order of summation (HOCKET_DETERMINISM, "
                   "HOCKET_ALGO)",
             a ? "; use " : "", a ? a->name : "");
    return HK_UNSUPPORTED;
}

/* Returns the call that defines the bits: in its model, and as if nothing were known about its
 * links. `copy` becomes its layout, and *where its place. */
static hki_call without_links(const hki_call *c, hki_layout *copy, hki_where *where)
{
    hki_call plain = *c;
    *copy = *(hki_call_model(c) ? hki_call_model(c) : c->layout);
    *where = hki_where_of(copy->hosts > 1, *where & OVERSUBSCRIBED);
    copy->rate = NULL;
    if (!copy->declares_sites) copy->sites = NULL;
    copy->slowest_rate = copy->latency_ns = 0;
    plain.layout = copy;
    plain.reference = NULL;
    return plain;
}

const hki_algo *hki_choose_reference(const hki_call *c, hki_where where, const hki_tuned *tuned,
                                     hki_wish wish, bool strict)
{
    const hki_layout *l = c->layout;
    const bool has_links = l && l->hosts > 1 && (l->latency_ns || l->rate || l->sites);
    if (!(has_links || hki_call_model(c)) || !hki_call_depends_on_order(c)) return NULL;
    hki_layout copy;
    const hki_call plain = without_links(c, &copy, &where);
    const hki_algo *a;
    hki_choose(&plain, where, tuned, wish, strict, &a, (char[160]){0});
    return a;
}

/* Narrows the range around `bytes` to one side of the boundary after `last`. */
static void split_at(hki_size_range *range, size_t bytes, size_t last)
{
    if (bytes <= last)
        range->last = hki_min(range->last, last);
    else
        range->first = hki_max(range->first, last + 1);
}

hki_size_range hki_choice_range(const hki_call *c, hki_where where, const hki_tuned *tuned)
{
    const size_t bytes = hki_choice_bytes(c);
    if (predicts(c) && bytes >= PREDICTED_BYTES) return (hki_size_range){bytes, bytes};
    hki_size_range range = {0, predicts(c) ? PREDICTED_BYTES - 1 : SIZE_MAX};
    for (size_t i = 0; i < HKI_COUNT(rules); i++) {
        const size_t limit = limit_of(&rules[i], c, where);
        if (limit) split_at(&range, bytes, limit);
    }
    if (c->layout && c->layout->sites) split_at(&range, bytes, SMALL_SITE_BYTES);
    if (c->reference) {
        hki_layout copy;
        const hki_call plain = without_links(c, &copy, &where);
        const hki_size_range same = hki_choice_range(&plain, where, NULL);
        range = (hki_size_range){hki_max(range.first, same.first), hki_min(range.last, same.last)};
    }
    for (uint32_t i = 0; tuned && i < tuned->n; i++) {
        const hk_tool_tuned *k = &tuned->choice[i];
        if (k->ranks != c->ranks || strcmp(k->op, hki_op_name(c->op))) continue;
        if (k->from) split_at(&range, bytes, k->from - 1);
        split_at(&range, bytes, k->to);
    }
    return range;
}
