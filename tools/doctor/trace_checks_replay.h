/* SPDX-License-Identifier: Apache-2.0
 * Predicts what a change gains, by replaying the sampled steps with and without it. */
#ifndef HOCKET_TRACE_CHECKS_REPLAY_H
#define HOCKET_TRACE_CHECKS_REPLAY_H

#include "doctor/trace_checks_network.h"

/* All zero: no change. */
typedef struct trace_change {
    const bool *stragglers; /* by rank: these keep up with the others from now on */
    trace_algorithm choice; /* of the algorithms */
    const char *wire;       /* the codec of the gradients */
    bool overlapped;        /* gradients are reduced during backward, without blocking */
    double bucket_bytes;    /* needs steps whose gradient reductions are consecutive */
    int micro_batches;      /* accumulated for each reduction */
} trace_change;

typedef struct trace_gain {
    double speedup;  /* of the job */
    double reliable; /* the speedup that three steps in four reach */
} trace_gain;

trace_gain trace_replay(const trace_steps *, trace_network *, const trace_change *);

#endif
