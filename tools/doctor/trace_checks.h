/* SPDX-License-Identifier: Apache-2.0
 * The tuning checks of a trace, which `hocket doctor DIR` prints and the trace page shows. */
#ifndef HOCKET_TRACE_CHECKS_H
#define HOCKET_TRACE_CHECKS_H

#include "common/checklist.h"
#include "trace/trace_analysis.h"

/* Appends one item per check. */
void trace_checklist(const trace_job *, const trace_analysis *, const trace_options *, checklist *);

/* ---- trace_checks_steps.c */

#define TRACE_MIN_STEPS 5 /* after the first, which is warm-up */

/* One collective of all ranks. */
typedef struct trace_collective {
    const trace_use *uses; /* by rank */
    double entry_ns;       /* of the last rank */
    double end_ns;         /* the mean of the ranks */
    double transfer_ns;    /* from the entry, or the end of earlier collectives, to the end */
    double slack_ns;       /* if `waits`: the program computes so long before it waits */
    bool waits;            /* the program waits for it before it issues the next one */
    bool gradient;         /* reduces floats, from a step's first large reduction on */
} trace_collective;

/* Ends with its last gradient reduction. A collective always precedes `first`. */
typedef struct trace_step {
    const trace_collective *first;
    size_t n;
} trace_step;

typedef struct trace_steps {
    trace_collective *collectives;
    size_t ncollectives;
    uint32_t ranks;
    trace_step *sample; /* evenly spread over the regular steps */
    size_t nsample, regular;
    size_t longest;   /* collectives of a sampled step */
    double step_ns;   /* from the first regular step to the last, divided by `regular` */
    bool is_factored; /* the gradients are sent as low-rank factors */
} trace_steps;

/* Returns NULL, or why there are no steps. The caller always frees `collectives` and `sample`. */
const char *trace_steps_find(const trace_job *, const trace_analysis *, trace_steps *);
/* Returns when the program goes on after a collective that it entered at `entry_ns`. */
double trace_resume_ns(const trace_collective *, double entry_ns);

/* ---- trace_checks_sites.c */

typedef struct trace_sites {
    uint32_t n;   /* 0: the trace lacks the site of some rank */
    uint32_t *of; /* by owner, below n */
    bool are_declared;
} trace_sites;

/* The caller frees `of`. */
trace_sites trace_sites_find(const trace_job *);
/* Adds the check "placement" if the job has several sites and subgroups. Returns the predicted
 * speedup of its remedy, or 1. */
double trace_check_placement(const trace_job *, const trace_analysis *, const trace_options *,
                             const trace_sites *, checklist *);

/* ---- trace_checks_network.c */

#define TRACE_PLANNED_RANKS 256 /* plans of more ranks take too long to check */
#define TRACE_ROUTES 128

typedef enum trace_algorithm {
    TRACE_RECORDED,
    TRACE_DEFAULT, /* hocket chooses it */
    TRACE_DECLARED /* the same, with HOCKET_SITE set */
} trace_algorithm;

/* How one kind of collective is sent. */
typedef struct trace_route {
    hk_tool_event like; /* its operation, type and algorithm, and its size within 2x */
    const char *wire;   /* a codec to use instead; NULL: as recorded */
    trace_algorithm choice;
    char algorithm[40];
    double traffic; /* per byte of the collective, before encoding */
    double shrink;  /* encoded bytes per byte; 1: no codec */
    double rounds;
} trace_route;

typedef struct trace_network {
    uint32_t ranks, hosts, sites;   /* sites: 0 if the trace has none */
    char *layout, *declared_layout; /* as text, as recorded and with HOCKET_SITE */
    bool is_uplink_bound;
    bool layout_recorded; /* otherwise each machine counts as a host */
    bool unequal_links;
    double latency_ns, byte_ns;
    double lossless_shrink;           /* what lossless compression left of each recorded byte */
    trace_route routes[TRACE_ROUTES]; /* a cache */
    size_t nroutes;
} trace_network;

/* A link rate in the options overrides the recorded one. The caller frees the layouts. */
void trace_network_fit(const trace_job *, const trace_steps *, const trace_options *,
                       const trace_sites *, trace_network *);
/* The result is valid until the next call. */
const trace_route *trace_network_route(trace_network *, const hk_tool_event *, trace_algorithm,
                                       const char *wire);
/* Return the duration of a collective, and the CPU time that it takes from a rank. */
double trace_network_ns(const trace_network *, const trace_route *, double bytes);
double trace_network_cpu_ns(const trace_network *, const trace_route *, double bytes);
/* Returns the codec that an operation used, or NULL. */
const char *trace_codec(const hk_tool_event *);

/* ---- trace_checks_replay.c */

/* All zero: no change. */
typedef struct trace_change {
    const bool *stragglers; /* by rank: these keep up with the others from now on */
    trace_algorithm choice; /* of the algorithms */
    const char *wire;       /* the codec of the gradients */
    double low_rank_ns;     /* if not 0, factors are sent, which takes this CPU time per element */
    bool overlapped;        /* gradients are reduced during backward, without blocking */
    double bucket_bytes;    /* needs steps whose gradient reductions are consecutive */
    int micro_batches;      /* accumulated for each reduction */
} trace_change;

typedef struct trace_gain {
    double speedup;  /* of the job */
    double reliable; /* the speedup that three steps in four reach */
} trace_gain;

trace_gain trace_replay(const trace_steps *, trace_network *, const trace_change *);

/* ---- trace_checks_settings.c */

bool trace_is_ddp(const trace_training *, const trace_rank *);
/* Adds an item for each setting that applies, if the trace has enough training steps. Returns the
 * predicted speedup of all their remedies. `network` is zero if no collectives repeat. */
double trace_check_settings(const trace_job *, const trace_analysis *, const trace_network *network,
                            checklist *);

#endif
