/* SPDX-License-Identifier: Apache-2.0
 *
 * hocket trace turns a folder of trace files into one picture. Each file is from one rank of one
 * communicator. The *owner* of a file is the process or thread that is this rank, so one owner can
 * have several files. Owners that share communicators, directly or through others, form a job.
 * Owners on one machine share a clock. trace_align.c estimates the differences between clocks.
 *
 * Times are nanoseconds since the first event of the job, on one common clock. */
#ifndef HOCKET_TRACE_TOOL_H
#define HOCKET_TRACE_TOOL_H

#include "common/tool.h"

#include <stdio.h>

typedef struct trace_options {
    const char *folder, *json; /* json NULL: none */
    uint64_t link;             /* bytes a second, 0: not given */
    int job;                   /* 0: there must be one only */
    bool partial;
    uint64_t host_link; /* of a whole host; overrides `link` in the checks */
    /* For the page. The first replaces the finding, and the second follows it. Both may be NULL. */
    const char *headline, *text;
} trace_options;

typedef struct trace_owner {
    uint64_t key, clock;
    uint32_t rank, ranks; /* in its largest communicator */
    int32_t pid;
    char host[48];
    uint32_t job; /* while loading: the index of its job's first owner */
    uint32_t clock_at; /* in trace_job.clocks */
    uint64_t from, to;
    bool is_cut; /* a file stops before its end, where the sent bytes are recorded */
} trace_owner;

typedef struct trace_file {
    char path[512];
    hk_tool_trace head;
    hk_tool_event *events;
    uint32_t owner;    /* index */
    uint32_t job_rank; /* in a live trace */
} trace_file;

/* One rank's part in a collective, with those of the others beside it in `uses`, sorted. */
typedef struct trace_use {
    uint32_t file;
    const hk_tool_event *event;
} trace_use;

typedef struct trace_clock {
    uint64_t key;
    int64_t shift;
    uint64_t doubt;
    bool tied;
} trace_clock;

typedef struct trace_job {
    trace_file *files;
    size_t nfiles, nowners, nuses, nclocks;
    trace_owner *owners; /* by rank */
    trace_use *uses;     /* by communicator, sequence, rank: good ones only */
    trace_clock *clocks; /* the first one is the reference */
    uint64_t doubt_ns;   /* the largest of the clocks */
    bool has_untied_clock;
    bool is_live; /* it began in the middle of the job, and not at one moment on all ranks */
    bool is_low_rank; /* by the job's settings, since a live trace lacks the model's size */
    uint64_t dropped;
    size_t partial;      /* files without an end */
    const char *stopped; /* says why a rank's trace has stopped early; NULL: none has */
} trace_job;

/* Returns an owner's events of the kinds `first` to `last`, by start time. The caller frees. */
trace_use *trace_events(const trace_job *, uint32_t owner, int first, int last, size_t *n);
/* Those uses from `at` that are of one operation; 0 at the end. */
size_t trace_instance(const trace_job *, size_t at);
/* When the last rank of an instance entered, and which of its uses that is. */
size_t trace_last(const trace_job *, size_t at, size_t n);
/* How much of a use's time it waited for that; the rest is transfer. */
uint64_t trace_late(const trace_use *, uint64_t last_entry);
bool trace_is_collective(const hk_tool_event *); /* an operation, other than a send or receive */

/* Reads, validates, joins and aligns; ends the process with an error if it cannot be. */
void trace_load(trace_job *, const trace_options *);
/* Adds a file of a live trace, unless it is invalid. `key` identifies its owner. */
void trace_add_live(trace_job *, const void *bytes, size_t len, uint32_t key, uint32_t job_rank);
/* Does the rest of trace_load for such files. */
void trace_join(trace_job *, const trace_options *);
/* Puts all times on one clock, counted from the first event. */
void trace_align(trace_job *);
void trace_free(trace_job *);
struct trace_analysis;
void trace_report(const trace_job *, const struct trace_analysis *, const trace_options *,
                  FILE *to);
/* Chrome's trace_event form, for ui.perfetto.dev and others; false: errno. */
bool trace_write_json(const trace_job *, const char *path);

#endif
