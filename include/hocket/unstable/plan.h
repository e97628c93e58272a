/* SPDX-License-Identifier: Apache-2.0
 *
 * Functions for the `hocket` command and other tools: what this build can do, plans, what a rank is
 * doing, and traces. Any release may change this header.
 *
 * Lists are read by index: hk_tool_X_at(i, &x) fills x and returns 1, or returns 0 after the last
 * one. Strings are static, and never NULL unless the comment says so. */
#ifndef HOCKET_PLAN_H
#define HOCKET_PLAN_H

#include <hocket/unstable/records.h>

#ifdef __cplusplus
extern "C" {
#endif

/* ---- What this build can do */

/* Operations; the index is the number of the operation. */
typedef struct hk_tool_op {
    const char *name; /* "all_reduce" */
    int collective;   /* 0: send, recv, group */
    int reduces;      /* 0, or over which ranks: see below */
    int rooted;
    int has_counts;
    int in_place; /* send and recv can be the same memory */
    struct {
        int holds;   /* HK_TOOL_*, on a rank that has it */
        int on_root; /* only the root has it */
    } in, out;
} hk_tool_op;
enum {
    HK_TOOL_NOTHING,
    HK_TOOL_VECTOR, /* of `count` elements */
    HK_TOOL_BLOCK,  /* of one rank */
    HK_TOOL_BLOCKS  /* of every rank */
};
enum {
    HK_TOOL_ALL = 1,
    HK_TOOL_INCLUSIVE, /* ranks 0 to this one */
    HK_TOOL_EXCLUSIVE  /* the ranks before this one, so rank 0 has no output */
};
HK_API int hk_tool_op_at(size_t i, hk_tool_op *op);

/* Returns 1 if this reduction is defined for this type. */
HK_API int hk_tool_reduces(hk_dtype dtype, hk_redop redop);

/* Algorithms, one entry for each operation that an algorithm can do, in the order of operations. */
typedef struct hk_tool_algo {
    const char *op, *name, *summary;
    const char *span; /* most blocks in one message: "all", "half", "one", "vector" (not cut in
                         parts), "hosts", "rows", "share" */
    int rank_order;   /* 1: combines neighboring ranks from left to right, so it is right for
                         operators that do not commute */
    /* 1: each result is one reduction over all ranks, and rounds once; 2: a reduction of
     * reductions, twice; 0: not stated */
    int roundings;
    int by_host;      /* 1: it is for several hosts */
    int by_site;      /* 1: it is for several sites */
} hk_tool_algo;
HK_API int hk_tool_algo_at(size_t i, hk_tool_algo *algo);

/* ---- Choices */

/* Returns the algorithm that a call of `op` with these arguments uses on this communicator, or
 * NULL. That of a vector variant does not depend on `count`. wire: as in hk_options. */
HK_API const char *hk_tool_algorithm(hk_comm *comm, const char *op, size_t count, hk_dtype dtype,
                                     hk_redop redop, const char *wire);

/* Returns the codec that `wire` selects for `op` on this communicator, the same on all ranks. Or
 * returns NULL, and sets `why` to a static text. */
HK_API const char *hk_tool_codec(hk_comm *comm, const char *op, const char *wire, const char **why);

/* Microseconds that this call should take on a usual machine, with the rates of links that were
 * measured. 0: not known for vector variants and for more than 32 ranks. */
HK_API double hk_tool_predicted(hk_comm *comm, const char *op, size_t count, hk_dtype dtype,
                                hk_redop redop, const char *wire);

/* ---- Plans */

#define HK_TOOL_ALL_RANKS UINT32_MAX

/* A call as all ranks make it. count is the argument of the call, or the length of every block for
 * vector variants. */
typedef struct hk_tool_call {
    const char *op, *algorithm;
    uint32_t ranks, root;
    size_t count;
    hk_dtype dtype;
    hk_redop redop; /* HK_SUM .. HK_BXOR */
    int in_place;
    const char *hosts; /* the ranks of each host, "3+2+1", or the host of each rank, "0 1 0 2 1 0";
                          NULL: not known */
    const char *rates; /* how fast the link of each host is, "1 1 0.1", in GB/s. NULL: all alike */
    const char *wire;  /* the format in which values travel between hosts. NULL: as they are */
    uint32_t slots;    /* messages of a rank in flight that plans may count on; 0: 2 */
    /* Of the links between hosts. A high latency changes choice and plans. 0: not known. */
    double latency_us, link_gb_per_s;
} hk_tool_call;

/* Reads such a text: fills host[r] for the first `room` ranks and returns how many there are. 0 and
 * the reason in `error` if it is wrong. */
HK_API uint32_t hk_tool_hosts(const char *text, uint32_t *host, uint32_t room,
                              char error[HK_TOOL_TEXT]);

/* The plans of all ranks of one call. Or the plan of one rank, which can only be printed. */
typedef struct hk_tool_plans hk_tool_plans;
/* Builds the plans of `rank`, or of HK_TOOL_ALL_RANKS. Returns NULL and the reason in `error` if
 * the algorithm cannot do the call. */
HK_API hk_tool_plans *hk_tool_plans_build(const hk_tool_call *call, uint32_t rank,
                                          char error[HK_TOOL_TEXT]);
/* The line that states the format version of a plan file. A file without it has version 1. */
#define HK_TOOL_PLAN_FORMAT_LINE "# hocket plan format "
#define HK_TOOL_PLAN_FORMAT 1
/* Reads plans from text (docs/internals/plan.md) that has one plan for each rank, in any order. */
HK_API hk_tool_plans *hk_tool_plans_read(const char *text, size_t len, char error[HK_TOOL_TEXT]);
/* Returns whether a file of plans may start with this text, which has many lines. */
int hk_tool_plans_may_start(const char *text, size_t len, char error[HK_TOOL_TEXT]);
HK_API void hk_tool_plans_free(hk_tool_plans *plans);
/* Returns the call, whose strings are valid as long as the plans; the number of steps of the
 * longest plan; and the number of blocks of a rank's output. */
HK_API void hk_tool_plans_shape(const hk_tool_plans *plans, hk_tool_call *call, uint32_t *steps,
                                uint32_t *blocks);
/* Writes the plan of one rank as text and returns its length, as snprintf does. If chunk is not 0,
 * the text says into how many chunks of that many elements the data is divided. */
HK_API size_t hk_tool_plans_print(const hk_tool_plans *plans, uint32_t rank, size_t chunk,
                                  unsigned depth, char *buf, size_t cap);

/* What the checker proves, in this order. */
typedef struct hk_tool_property {
    const char *name, *meaning;
} hk_tool_property;
HK_API int hk_tool_property_at(size_t i, hk_tool_property *property);

/* Messages and elements: sent by the rank that sends most, and total over all ranks. Measured only,
 * if hosts are known: most messages between hosts in a chain, and elements of the host that
 * sends most to others. */
typedef struct hk_tool_cost {
    uint64_t rounds, messages, busiest, total, remote_rounds, remote;
} hk_tool_cost;

typedef struct hk_tool_report {
    hk_status status; /* HK_OK: proven. HK_INVALID: `finding` names rank, step and property.
                         HK_NO_MEMORY */
    char finding[HK_TOOL_TEXT];
    uint64_t proven;   /* bit i: property i */
    hk_tool_cost cost; /* measured */
    uint32_t slots;    /* that a walk in list order needs; 0: no number is enough */
    int by_reference;  /* messages may be passed by reference */
    int rank_order;
    int reduced_once;
} hk_tool_report;
HK_API void hk_tool_plans_check(hk_tool_plans *plans, hk_tool_report *report);

/* How fast ranks, and the links between their hosts, are. */
typedef struct hk_tool_path {
    double message_us; /* CPU time of each end for a message */
    double latency_us; /* on its way */
    double gb_per_s;   /* at which the CPU copies it */
} hk_tool_path;
typedef struct hk_tool_rates {
    hk_tool_path near, far; /* between ranks of one host, and of different hosts */
    double reduce_gb_per_s;
    int cpus;              /* of each host; 0: one for each rank */
    int one_machine;       /* all hosts share these CPUs, as in a test */
    double link_gb_per_s;  /* of a host, in each direction, if call.rates does not say it */
} hk_tool_rates;
/* Those of a usual machine at a network of 1 Gbit/s. */
HK_API void hk_tool_rates_usual(hk_tool_rates *rates);

typedef struct hk_tool_prediction {
    double us;
    const char *limit; /* what is busy for longest: "CPU", "link, sending", "link, receiving", or
                          the link of a "site", "NUMA node" or "L3 group" */
    uint32_t which;    /* the host of that link; of a CPU its rank, or its number if ranks share */
    int percent;       /* of the time it is busy */
} hk_tool_prediction;
/* Plays the steps of all ranks in the order of time. Returns 0 without memory. The plans must be
 * right (hk_tool_plans_check). */
HK_API int hk_tool_plans_predict(hk_tool_plans *plans, const hk_tool_rates *rates,
                                 hk_tool_prediction *prediction);
/* The algorithm that the library chooses for this call, whatever call->algorithm says, if each host
 * has so many CPUs. NULL: none. */
HK_API const char *hk_tool_choice(const hk_tool_call *call, int cpus);

/* Computes the cost by the formula of the algorithm, which holds if all blocks have the same
 * length. Returns 0 if the algorithm has no formula. */
HK_API int hk_tool_cost_of(const hk_tool_call *call, hk_tool_cost *cost);
/* Sets bit r of sets[rank * blocks + b] if the input of rank r is in output block b of `rank` after
 * its first `steps` steps. Up to 64 ranks. */
HK_API hk_status hk_tool_plans_hold(const hk_tool_plans *plans, uint32_t steps, uint64_t *sets);

/* ---- Simulation of many ranks (docs/reference/simulator.md) */

/* Hosts of consecutive ranks, and what connects them. Each link has two directions. */
typedef struct hk_tool_cluster {
    uint32_t ranks_per_host;            /* 1 to 1024; it divides the number of ranks */
    uint32_t hosts_per_switch, uplinks; /* of a switch at the edge of a fat tree; 0: all hosts are
                                           on one switch */
    hk_tool_rates rates;                /* each rank has a CPU; cpus and link_of are not used */
    uint32_t slow_hosts, late_ranks;    /* how many; they are evenly spread */
    double slow_gb_per_s;               /* of the link of a slow host */
    double late_us;    /* a late rank makes the call so much later than the others */
    size_t slot_bytes; /* of the largest message; 0: as hocket has it between hosts */
} hk_tool_cluster;

typedef struct hk_tool_link {
    uint32_t level; /* 0: of a host; 1: of a switch at the edge; 2: of a group of those, ... */
    uint32_t group, number; /* of which host or group, and which of its links */
    int down;               /* towards the hosts */
} hk_tool_link;

typedef struct hk_tool_simulation {
    double us;         /* from the first call to the last return */
    double rank_us;    /* the busiest rank computes so long, */
    double link_us;    /* and the busiest link transfers so long */
    hk_tool_link link; /* which one that is */
    double bytes;      /* that all ranks send */
    uint32_t chunks;   /* in which the data was cut, because messages are not larger than a slot */
    uint32_t plans;    /* from which those of all ranks follow */
} hk_tool_simulation;

/* Simulates one call of up to 2^20 ranks by call->algorithm; call->hosts is not used. If the status
 * is not HK_OK, `error` says why. HK_INVALID: the call or the cluster is not possible.
 * HK_UNSUPPORTED: so many ranks cannot be simulated. */
HK_API hk_status hk_tool_simulate(const hk_tool_call *call, const hk_tool_cluster *cluster,
                                  hk_tool_simulation *result, char error[HK_TOOL_TEXT]);

#ifdef __cplusplus
}
#endif
#endif
