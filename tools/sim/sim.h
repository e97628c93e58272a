/* SPDX-License-Identifier: Apache-2.0
 *
 * What the files of `hocket sim` share. */
#ifndef HOCKET_TOOL_SIM_H
#define HOCKET_TOOL_SIM_H

#include "common/plans.h"
#include "sim/simulate.h"

typedef struct sim_row {
    const char *algorithm;
    hki_simulation at[PLAN_LIST]; /* by size; us is 0 where it is not possible */
    const char *why;              /* the first reason, or NULL */
} sim_row;

/* All algorithms for one number of ranks. */
typedef struct sim_table {
    const char *op;
    uint32_t ranks;
    size_t nbytes, nrows;
    const size_t *bytes;
    sim_row rows[32];
} sim_table;

/* Draws the times over the sizes, both as logarithms. */
void sim_draw(const sim_table *);

#endif
