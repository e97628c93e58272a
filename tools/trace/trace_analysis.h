/* SPDX-License-Identifier: Apache-2.0
 * The figures of a trace that the report, the page and the checks share. docs/reference/metrics.md
 * defines them. Arrays "by owner" are indexed like trace_job.owners.
 *
 * The finding names a straggler if the waiting for it is at least 10 % of the exposed time, and
 * 1.5 times the waiting for any other rank. With several optimizers, the one that is called most
 * often defines the steps. Without DDP or FSDP2, fwd+bwd begins with the first operator that
 * autograd records.
 *
 * CPU time in calls is measured during waits, and taken as wall time otherwise.
 *
 * Lightning's gradient clipping counts as `optimizer`. A background reduction that takes the
 * training thread's CPU counts as fwd+bwd or copies. Overlap ignores the progress thread's CPU
 * time. `sent` includes the bytes that lossless compression saved, but the rates of links do not. A
 * trace that has stopped early lacks the bytes sent. */
#ifndef HOCKET_TRACE_ANALYSIS_H
#define HOCKET_TRACE_ANALYSIS_H

#include "trace.h"

#include "common/output.h"

#define TRACE_NO_PEER UINT32_MAX
#define TRACE_NOTES 11
#define TRACE_SENTENCE 256

/* ---- Training steps, from the phases and counters that the PyTorch backend traces */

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

/* ---- Figures */

typedef struct trace_interval {
    uint64_t from, to;
    uint32_t peer; /* of a wait: the owner that was late */
    bool startup; /* of a wait: for that owner's first collective or message, or outside of steps */
} trace_interval;

typedef struct trace_intervals {
    trace_interval *at;
    size_t n;
} trace_intervals;

/* Of one rank, or summed over all ranks. */
typedef struct trace_figures {
    uint64_t time_ns, span_ns;
    uint64_t in_flight_ns; /* at least one operation is in flight */
    uint64_t transfer_ns;  /* the same, counting each from the entry of its last rank */
    uint64_t exposed_ns;   /* the program is blocked by communication */
    uint64_t hidden_ns;    /* in flight, but not exposed */
    uint64_t inferred_ns;  /* part of exposed: estimated waits on futures, outside hocket */
    uint64_t wait_ns;      /* part of exposed: a peer has not entered yet; without start-up */
    uint64_t startup_ns;   /* part of exposed: waits for a peer's first collective or message */
    uint64_t caused_ns;    /* the part of the others' wait_ns that was for this rank */
    uint64_t steps;        /* groups of operations whose futures the program awaited together */
    uint64_t sent_bytes;
    uint64_t link_bytes;  /* sent over the network if it was used, else sent_bytes */
    uint64_t saved_bytes; /* by lossless compression: part of sent_bytes, but not of link_bytes */
} trace_figures;

typedef struct trace_rank {
    trace_figures figures;
    uint64_t started_ns;     /* entry into its first collective; UINT64_MAX if there is none */
    uint64_t ddp_step_bytes; /* of the gradients of one step; 0: unknown, or no DDP */
    trace_intervals in_flight, exposed, waits; /* each sorted and disjoint; waits are exposed */
    trace_training training;
} trace_rank;

typedef struct trace_analysis {
    size_t nranks;
    trace_rank *ranks; /* by owner */
    trace_figures total;
    trace_training training;
    uint64_t end_ns;
    uint64_t *wait_ns;  /* [waiting owner * nranks + late owner]; exposed, without start-up */
    uint32_t straggler; /* the owner that clearly caused the most waiting, or TRACE_NO_PEER */
    size_t communicators, missing_files;
    size_t unmatched; /* sends and receives whose counterpart is not known */
    bool partial;     /* files, their ends or events are missing */
    char finding[TRACE_SENTENCE];
    char notes[TRACE_NOTES][TRACE_SENTENCE]; /* what qualifies the finding */
    size_t nnotes;
} trace_analysis;

/* Analyzes a job after trace_load. Release the result with trace_analysis_free. */
void trace_analyze(const trace_job *, trace_analysis *);
void trace_analysis_free(trace_analysis *);
/* Sets the three byte counts of a rank. */
void trace_count_bytes(const trace_job *, uint32_t owner, trace_figures *);
/* Returns link_bytes per second of transfer. */
double trace_rate(const trace_figures *);
/* Returns 100 * part / whole, or 0 if whole is 0. */
double trace_percent(uint64_t part, uint64_t whole);

/* ---- Parts of the analysis */

void trace_intervals_append(trace_intervals *, trace_interval);
/* Sorts by start and trims each interval to the part that no earlier one covers. Returns the sum of
 * their lengths. */
uint64_t trace_intervals_flatten(trace_intervals *);
/* Returns the parts of `a` that lie in `b`. Both are flat. The caller frees `at`. */
trace_intervals trace_intervals_intersect(const trace_intervals *a, const trace_intervals *b);

/* Fills exposed, exposed_ns, inferred_ns, steps and ddp_step_bytes from events sorted by start. */
void trace_find_exposed(const trace_use *events, size_t n, uint32_t main_thread, trace_rank *);
/* Returns how often a sequence of reductions of so many bytes repeats in a step of DDP, or 0 if
 * that is unknown. */
size_t trace_ddp_repeats(const trace_rank *, uint64_t bytes);
/* Fills the waits of each rank, their figures, the matrix and `unmatched`. Needs `exposed`. */
void trace_find_waits(const trace_job *, trace_analysis *);

extern const char *const step_part_names[STEP_PARTS];

/* Returns the PHASE_* of a phase event. */
int trace_phase_of(const hk_tool_event *);
/* Fills steps, from_ns, to_ns, step_ns and what the counters give. */
void trace_training_find(const trace_job *, uint32_t owner, trace_training *);
/* Fills the rest for each rank, and their mean. Needs the exposed time and the waits. */
void trace_training_divide(const trace_job *, trace_analysis *);

/* ---- The page of `hocket trace --html` */

/* Writes the page, or without a job only its headline and text. A link at `path` is followed only
 * if the user has named it. Returns 0 or an errno. */
int trace_save_page(const trace_job *, const trace_analysis *, const trace_options *,
                    const char *path, bool is_named);
/* Writes the member "timeline", of bounded size, with `group` ranks in each row. */
void trace_write_timeline(const trace_job *, const trace_analysis *, size_t group, json_writer *);

#endif
