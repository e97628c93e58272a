/* SPDX-License-Identifier: Apache-2.0
 *
 * An algorithm is a pure function that writes a plan. A file in this folder registers one by
 * defining
 *     const hki_algo hki_algo_<operation>_<name> = {
 *         .name = "ring", .ops = HKI_OP_BIT(HKI_ALL_REDUCE), .emit = emit, ...
 *     };
 * The build finds it. Then hocket can choose it, `hocket info` lists it, and the checker and the
 * conformance tests test it.
 *
 * `emit` works with blocks, and knows nothing of bytes, addresses or errors. It is never called for
 * one rank: the builder writes that plan. docs/internals/extending.md shows how to write an
 * algorithm. */
#ifndef HKI_ALGO_H
#define HKI_ALGO_H

#include "plan/plan.h"

/* Most blocks that one message of the algorithm carries. VECTOR: the only one, since the vector is
 * not cut in parts. HOSTS: one for each host. ROWS: one for each row of a grid. SHARE: what one
 * host owns by the rate of its link, or one. */
typedef enum hki_span {
    HKI_SPAN_ALL,
    HKI_SPAN_VECTOR,
    HKI_SPAN_HALF,
    HKI_SPAN_ONE,
    HKI_SPAN_HOSTS,
    HKI_SPAN_ROWS,
    HKI_SPAN_SHARE
} hki_span;

enum {
    HKI_RANK_ORDER = 1, /* combines neighboring rank ranges left to right: right for operators that
                           do not commute */
    HKI_REDUCES_ONCE = 2,  /* each result is one reduction of all ranks in rank order: rounds once,
                              widened sums never leave the accumulator */
    HKI_REDUCES_TWICE = 4, /* each result is a reduction of reductions at most: rounds twice */
    HKI_BY_HOST = 8,  /* its plan depends on the layout. HKI_RANK_ORDER then holds only if the ranks
                         of each host are consecutive */
    HKI_ENCODES = 16, /* what a host sends to another one is an input, the sum of a host, or a
                         result, and nobody passes it on: so it can be encoded */
    HKI_REDUCES_PER_LEVEL = 32, /* rounds once on a host, once in a site and once between sites */
    HKI_BY_SITE = 64,           /* it is meant for layouts with sites */
};

/* How a reduction associates its operands, so that others can give its bits: see order.h. */
typedef enum hki_order {
    HKI_ORDER_UNKNOWN,
    HKI_ORDER_ANY, /* it calls hki_order_reduce, which by default reduces from left to right */
    HKI_ORDER_RING,
    HKI_ORDER_CIRCULANT,
    HKI_ORDER_DOUBLING,
    HKI_ORDER_PREFIX, /* recursive doubling of a scan */
    HKI_ORDER_BINOMIAL,
    HKI_ORDER_ROWS,
    HKI_ORDER_CHAIN
} hki_order;

/* What the plan costs, in elements, when all blocks are equally long. rounds: messages on the
 * longest chain of dependent ones; messages, busiest: sent by the rank that sends most (messages
 * over all ranks' maximum, elements likewise); total: elements over all ranks. */
typedef struct hki_cost {
    uint64_t rounds, messages, busiest, total;
} hki_cost;

/* Returns the cost if each message has `count` elements, of which one rank sends `most`. */
hki_cost hki_cost_messages(const hki_call *, uint64_t rounds, uint64_t most, uint64_t all);
/* Returns the cost of phases in which each rank sends ranks - 1 blocks. `rounds` and `messages` are
 * those of one phase. An all-reduce has two phases, and other operations have one. */
hki_cost hki_cost_phases(const hki_call *, uint64_t rounds, uint64_t messages);
/* For .cost, if messages of `count` elements go from all to all, along a chain, or to or from the
 * root. */
hki_cost hki_cost_direct(const hki_call *);
hki_cost hki_cost_chain(const hki_call *);
hki_cost hki_cost_to_root(const hki_call *);
hki_cost hki_cost_from_root(const hki_call *);

typedef struct hki_algo {
    const char *name;    /* "ring": unique per operation */
    const char *summary; /* one line for `hocket info algos` */
    uint32_t ops;        /* HKI_OP_BIT(...) of the operations it can do */
    hki_span span;
    uint32_t traits;
    hki_order order;
    void (*emit)(hki_plan *, const hki_call *);
    uint32_t (*parts)(const hki_call *); /* in how many it wants a vector cut; NULL: as many as
                                            there are ranks */
    hki_cost (*cost)(const hki_call *);  /* NULL: not stated; no rounds: not for this layout */
    /* Most local ranks that send to each other for one reduction each (tune/window.h); NULL: the
     * plan does not depend on the call's slots. */
    uint32_t (*fan_in)(const hki_call *);
} hki_algo;

enum { HKI_DIRECT_PEERS = 32 }; /* up to which a high latency repays a connection to each */

extern const hki_algo *const hki_algos[]; /* NULL-terminated, generated */
#define HKI_EACH_ALGO(a, op)                                                                       \
    for (const hki_algo *const *at_ = hki_algos, *a; ((a) = *at_); at_++)                          \
        if ((a)->ops & HKI_OP_BIT(op))

/* The algorithm of that name for op, or NULL. */
const hki_algo *hki_algo_find(hki_op op, const char *name);
/* The reason it cannot do the call (static text), or NULL if it can. */
const char *hki_algo_objection(const hki_algo *, const hki_call *);
uint32_t hki_algo_span(const hki_algo *, const hki_call *);
/* Builds the plan of one rank: begin, emit, end, fuse. An objection to the call is not
 * noticed: the results would be wrong. Returns plan->status: HK_NO_MEMORY, or HK_INVALID if the
 * algorithm is wrong. */
hk_status hki_algo_plan(const hki_algo *, const hki_call *, hki_plan *);
/* Gloo's broadcast tree, in ranks. The root has no parent. Children come largest subtree first. */
uint32_t hki_gloo_parent(const hki_call *, uint32_t rank);
uint32_t hki_gloo_children(const hki_call *, uint32_t children[32]);
/* Returns how many ranks, the first ones, have a part of the vector to complete in Gloo's reduce.
 */
uint32_t hki_gloo_reduce_owners(const hki_call *);
/* Emits the steps of a rooted collective, and the tokens that HK_SYNC_ROOTED adds. */
void hki_emit_synchronous(const hki_algo *, hki_plan *, const hki_call *);

#endif
