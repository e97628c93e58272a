/* SPDX-License-Identifier: Apache-2.0
 *
 * What `hocket plan` and `hocket show` share. */
#ifndef HOCKET_TOOL_PLAN_H
#define HOCKET_TOOL_PLAN_H

#include "common/tool.h"

#include <stdio.h>

enum { PLAN_LIST = 16 };

/* Estimates the time of a call:
 *
 *     rounds * alpha + messages of the busiest rank * issue + its bytes / beta
 *
 * If hosts are known, a round between hosts costs remote_alpha instead, and what the busiest host
 * sends to others takes its bytes / remote_beta more. model.js of the page computes the same. */
typedef struct plan_model {
    double alpha, issue, beta, remote_alpha, remote_beta; /* us, us, GB/s, us, GB/s */
} plan_model;
extern const plan_model plan_model_usual;
/* The options that change a plan_model, which is the input. */
extern const struct argp plan_model_argp;

typedef struct plan_options {
    hk_tool_call call; /* ranks and count of the first in the lists */
    hk_tool_op op;
    const char *file;          /* plans are read from it; NULL: they are built */
    uint32_t rank;             /* HK_TOOL_ALL_RANKS */
    uint32_t ranks[PLAN_LIST]; /* --ranks, a list for --compare */
    size_t bytes[PLAN_LIST];   /* --bytes likewise */
    size_t nranks, nbytes, count, chunk;
    unsigned depth;
    uint32_t show;
    uint32_t per_host; /* --per-host; 0: not given */
    bool round_robin;  /* --dealt */
    bool counted, check, cost, showing, compare;
    plan_model model;
} plan_options;

/* Elements of a call whose full vector has so many bytes, as in `hocket perf`. */
size_t plan_count(const hk_tool_op *, hk_dtype, uint32_t ranks, size_t bytes);

/* 1234567 us as "1.23 s". */
const char *plan_time_text(double us, char text[32]);
/* How many ranks the value of --hosts has. */
uint32_t plan_hosts(struct argp_state *, const char *text);
/* Plans of all ranks from a file, or - for standard input. Ends the process if there are none. */
hk_tool_plans *plan_read(const char *command, const char *path);
void plan_write(const hk_tool_plans *, uint32_t rank, size_t chunk, unsigned depth, FILE *to);

/* Both print; measured: what the checker found. */
void plan_print_cost(const plan_options *, const hk_tool_call *, const hk_tool_cost *measured);
void plan_compare(const plan_options *);

#endif
