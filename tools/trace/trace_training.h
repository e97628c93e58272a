/* SPDX-License-Identifier: Apache-2.0
 * Where a training step's time goes, from the phases and counters that the PyTorch backend traces.
 * docs/reference/metrics.md defines the parts. */
#ifndef HOCKET_TRACE_TRAINING_H
#define HOCKET_TRACE_TRAINING_H

#include "trace.h"

/* What the user sees. The parts add up to the step. */
typedef enum step_part {
    PART_INPUT,
    PART_COMPUTE,
    PART_OPTIMIZER,
    PART_COPIES,
    PART_TRANSFER,
    PART_WAIT,
    PART_OTHER,
    STEP_PARTS
} step_part;

/* What the backend traces. Communication can occur in any phase. */
enum {
    PHASE_OTHER,
    PHASE_INPUT,
    PHASE_LOADER,
    PHASE_WORKERS,
    PHASE_COMPUTE,
    PHASE_OPTIMIZER,
    PHASE_ZERO_GRAD,
    PHASE_TO_BUCKET,
    PHASE_FROM_BUCKET,
    PHASE_FSDP_FORWARD,
    PHASE_FSDP_BACKWARD,
    PHASE_FSDP_REDUCE,
    STEP_PHASES
};

enum {
    COUNTER_STEP,
    COUNTER_GC_NS,
    COUNTER_FULL_GC_NS,
    COUNTER_GC_FROZEN,
    COUNTER_THREADS,
    COUNTER_CPUS,    /* by affinity and quota */
    COUNTER_CORES,   /* by affinity */
    COUNTER_CPU_SET, /* a hash of the affinity */
    COUNTER_DEFAULT_MALLOC,
    COUNTER_AVAILABLE_BYTES,
    COUNTER_PARAMETERS,
    COUNTER_PARAMETER_BYTES, /* of the trainable ones, before any sharding */
    COUNTER_LARGEST_BYTES,
    COUNTER_UNFUSED_BYTES,
    COUNTER_SHARDABLE,
    COUNTER_NOT_FULLY_SHARDED, /* FSDP2 does not shard every parameter over all ranks */
    COUNTER_COULD_OVERLAP,     /* HOCKET_OPTIMIZE=overlap is available, but off */
    STEP_COUNTERS
};

typedef struct step_phase {
    double own_ns, transfer_ns, wait_ns;   /* they add up to its time */
    double cpu_ns;                         /* of the program's thread */
    double fault_ns;                       /* part of own_ns and transfer_ns */
    double operation_bytes, largest_bytes; /* of the collectives that it issued */
} step_phase;

/* Of one rank, or the mean of the ranks that have steps. All doubles are means per step. */
typedef struct trace_training {
    size_t steps; /* 0: none were traced */
    uint64_t from_ns, to_ns;
    double step_ns, part_ns[STEP_PARTS];
    double fault_ns, gc_ns, full_gc_ns; /* included in the parts */
    double buckets;                     /* all_reduces issued in forward and backward */
    step_phase phases[STEP_PHASES];
    uint64_t counters[STEP_COUNTERS]; /* the last values; in a mean, those of the first rank */
} trace_training;

extern const char *const step_part_names[STEP_PARTS];

/* Returns the PHASE_* of a phase event. */
int trace_phase_of(const hk_tool_event *);
/* Fills steps, from_ns, to_ns, step_ns and what the counters give. */
void trace_training_find(const trace_job *, uint32_t owner, trace_training *);
/* Fills the rest for each rank, and their mean. Needs the exposed time and the waits. */
void trace_training_divide(const trace_job *, struct trace_analysis *);

#endif
