/* SPDX-License-Identifier: Apache-2.0
 * Finds the training steps of a trace in the collectives of its busiest communicator. */
#ifndef HOCKET_TRACE_CHECKS_STEPS_H
#define HOCKET_TRACE_CHECKS_STEPS_H

#include "trace/trace_analysis.h"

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
    size_t longest; /* collectives of a sampled step */
    double step_ns; /* from the first regular step to the last, divided by `regular` */
} trace_steps;

/* Returns NULL, or why there are no steps. Call trace_steps_free in both cases. */
const char *trace_steps_find(const trace_job *, const trace_analysis *, trace_steps *);
void trace_steps_free(trace_steps *);
/* Returns when the program goes on after a collective that it entered at `entry_ns`. */
double trace_resume_ns(const trace_collective *, double entry_ns);

#endif
