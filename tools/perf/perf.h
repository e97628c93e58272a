/* SPDX-License-Identifier: Apache-2.0
 *
 * hocket perf. A *case* is one operation at one size on one rank: its buffers, the expected result,
 * and how it is called. The ranks combine their results, and rank 0 prints them. */
#ifndef HOCKET_PERF_H
#define HOCKET_PERF_H

#include "common/tool.h"
#include "perf_cuda.h"

typedef struct perf_options {
    const char *name;        /* as typed: an operation, "send_recv" or "init" */
    hki_op op;               /* HKI_SEND for the latter two */
    int ranks;               /* -n; 0: join the job in the environment */
    size_t min, max;         /* bytes of the full vector */
    double factor;           /* from one size to the next */
    hk_dtype dtype;
    hk_redop redop;
    const char *algo, *transport, *executor, *json;
    bool registered, in_place, fresh, matrix, joined;
    bool cuda;          /* --device cuda */
    hk_options options; /* of each call, if it has a wire format */
} perf_options;

typedef struct perf_result {
    size_t bytes, count; /* as asked; elements of a call */
    double moved;        /* bytes that algbw counts */
    double p50_us, p99_us, min_us, mean_us;
    uint64_t wrong;
    size_t calls;          /* made in all: verified, to warm up, timed */
    const char *algorithm; /* for init: what was timed */
    double predicted_us;   /* 0: not known */
    int pair[2];           /* --matrix; -1 otherwise */
} perf_result;

typedef struct perf_run {
    const perf_options *o;
    hk_comm *comm;
    int rank, ranks;
    double create_us;  /* how long this rank's first communicator took */
    double bus_factor; /* busbw = algbw * that */
    perf_gpu *gpus;    /* by rank, with --device cuda */
    perf_result *results;
    size_t n;
} perf_run;

/* A buffer of a case. Inputs are written and results are checked in host memory. */
typedef struct perf_buffer {
    void *data; /* what calls are given: GPU memory with --device cuda, else equal to `host` */
    void *host;
    size_t bytes;
} perf_buffer;

/* ---- perf_ops.c: the operations */
typedef struct perf_case {
    const perf_run *run;
    size_t count;   /* as the call has it; of the whole vector if it has one for each rank */
    size_t *counts; /* those */
    void *send, *recv;
    perf_buffer memory[2];
    int peer;    /* of send_recv */
    size_t room; /* bytes of each of memory[] in use */
    void (*refresh)(struct perf_case *); /* --fresh: writes the inputs anew; else NULL */
} perf_case;

/* One call. */
typedef hk_status (*perf_call)(perf_case *);

extern const perf_call perf_calls[HKI_OPS]; /* of the collectives */
/* Times and verifies o->op at every size. */
void perf_collective(perf_run *);

/* ---- perf_data.c: values that tell ranks and positions apart, small enough that every sum is
 * exact in every type */
enum { PERF_REDUCED = -1 }; /* as a source: the reduction over all ranks */
/* buf[0..count) = elements first, first + 1, ... of `source`'s vector. */
void perf_fill(const perf_run *, void *buf, int source, size_t first, size_t count);
/* How many of buf[0..count) differ from them. With a wire format: 0, or all if together they are
 * farther off than that format may be. */
uint64_t perf_wrong(const perf_run *, const void *buf, int source, size_t first, size_t count);

/* ---- perf_memory.c */
perf_buffer perf_memory(const perf_run *, size_t bytes);
void perf_memory_free(const perf_run *, const perf_buffer *);
/* perf_cuda.c: copy `host` to `data`, and back, on the legacy default stream. The host buffer is
 * free for reuse on return. They do nothing for a buffer in host memory. */
void perf_upload(const perf_buffer *);
void perf_download(const perf_buffer *);

/* ---- perf_time.c */
/* The size after this one. */
size_t perf_next(const perf_options *, size_t bytes);
/* Times a batch of calls after a warm-up and a barrier; fills p50, p99, min and mean of the slowest
 * rank. divide: of a call that is several messages long. Ranks with a NULL call only take part in
 * the agreement. */
void perf_time(const perf_run *, perf_call, perf_case *, double divide, perf_result *);
/* Mean and order statistics of us[0..n), of the slowest rank. */
void perf_statistics(const perf_run *, double *us, size_t n, perf_result *);
uint64_t perf_sum(const perf_run *, uint64_t mine);
/* Ends the process with TOOL_COMMUNICATOR if status is a failure. */
void perf_must(const hk_comm *, const char *what, hk_status);

/* ---- perf_pairs.c, perf_init.c */
void perf_send_recv(perf_run *);
void perf_init(perf_run *);

/* ---- perf_report.c: rank 0 prints, the others do nothing */
void perf_report_begin(const perf_run *);
void perf_report_row(perf_run *, const perf_result *);
/* Footer and JSON; the exit code. */
int perf_report_end(perf_run *);
double perf_algbw(const perf_result *); /* GB/s */

#endif
