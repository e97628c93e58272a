/* SPDX-License-Identifier: Apache-2.0
 * Prints an analyzed job as text or JSON, for `hocket why` and `hocket top`.
 *
 * If a straggler costs more time than all transfers, a slow or lossy link is not named as the
 * cause. A narrow terminal shows fewer columns. A pipe gets all, with each rank's call on a
 * second line. */
#ifndef HOCKET_FLIGHT_VIEW_H
#define HOCKET_FLIGHT_VIEW_H

#include "why/lines.h"

#include <stdio.h>

extern const char *const view_fault_names[HK_PATH_FAULTS];

/* One rank's line. */
typedef struct view_row {
    const char *state;       /* "waiting" */
    char call[HK_TOOL_TEXT]; /* the current or last one; may be empty */
    const flight_rank *peer; /* that it waits for; may be NULL */
    double waited_s;         /* 0: it does not wait */
    flight_rates rates;
    double link_utilization; /* its share of its host's link; negative: not known */
    rank_place place;
} view_row;

/* `link`: bytes per second, or 0 for the rate that the job has measured. */
view_row view_row_of(const flight_job *, const flight_rank *, uint64_t link);
/* Returns the time since the job was last active, in `out`. */
const char *view_age(const flight_job *, char out[24]);
/* Writes "job 1a2b3c4d: train, 4 ranks on 2 hosts, running for 3 min". Returns `out`. */
const char *view_title(const flight_job *, char out[2 * HK_TOOL_TEXT]);

typedef struct view_table {
    bool rates;    /* show the columns of `hocket top` */
    uint64_t link; /* as for view_row_of */
    size_t rows;   /* at most; culprits and waiting ranks come first if some do not fit */
    int columns;   /* to fit the call into; 0: any */
    bool color;
} view_table;

void view_ranks(const cause *, const view_table *, FILE *to);
/* Prints the addresses and errors of at most `rows` ranks whose start-up has not succeeded. */
void view_startup(const cause *, size_t rows, FILE *to);
typedef enum view_detail { VIEW_BRIEF, VIEW_VERBOSE, VIEW_PAGE } view_detail;
/* Prints what follows the sentence, from the advice to a table of at most `rows` ranks. */
void view_details(const cause *, view_detail, bool has_title, size_t rows, FILE *to);
/* Prints the rank's last calls. */
void view_calls(const flight_job *, const flight_rank *, size_t calls, FILE *to);
/* Writes the job as a JSON object, with at most `calls` calls per rank. */
void view_json(const cause *, uint64_t link, size_t calls, FILE *to);

#endif
