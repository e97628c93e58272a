/* SPDX-License-Identifier: Apache-2.0
 *
 * hocket tune. The command starts itself as the ranks of one job after the other. They measure, and
 * rank 0 prints and saves. */
#ifndef HOCKET_TUNE_H
#define HOCKET_TUNE_H

#include "common/tool.h"

enum { TUNE_COUNTS = 16 };
/* What counts as a gain is less than noise can be. */
#define TUNE_CLEARLY_LESS 0.9

typedef struct tune_options {
    int ranks[TUNE_COUNTS], counts; /* numbers of ranks */
    const char *file;
    uint64_t time_us; /* how long all jobs together may measure; for a rank, its job */
    bool joined;      /* this is a rank */
    bool oversubscribed;
} tune_options;

/* One rank's part; returns the exit code. */
int tune_rank(const tune_options *);
/* Writes the choices in the place of those that overlap the `measured` cases. Without these it only
 * finds out whether it can. Returns false and the reason in `error` if it cannot. */
bool tune_save(const char *path, const hk_tool_tuned *measured, size_t n_measured,
               const hk_tool_tuned *choices, size_t n, char error[HK_TOOL_TEXT]);
/* The head of the table that all jobs continue. */
void tune_print_head(void);

#endif
