/* SPDX-License-Identifier: Apache-2.0
 * Finds and shows where the ranks are in the user's program.
 *
 * A rank's line is its innermost frame outside PyTorch, hocket and the standard library. If that
 * is in an installed package, the line of the user's code that led there is given too. A program
 * that pip has installed counts as the user's if it is started with `python -m` or with its
 * command. */
#ifndef HOCKET_FLIGHT_LINES_H
#define HOCKET_FLIGHT_LINES_H

#include "why/cause.h"

#include <stdio.h>

typedef struct rank_place {
    const char *line;             /* "train.py:31 in main"; may be empty, as the other texts */
    const char *activity;         /* "sleeping", if it is in no call */
    const hk_flight_stack *stack; /* at `line` */
    bool is_sampled;              /* the monitor thread has seen it since its last call */
    bool holds_gil;
    bool is_call; /* `line` is where it has made its blocked or failed call */
    bool is_past; /* `line` is only where it has made its last call */
} rank_place;

rank_place lines_place(const flight_job *, const flight_rank *);
/* Prints each place with its ranks, and where their stacks differ. Without `all`, it omits a place
 * that the advice gives. */
void lines_print(const cause *, bool all, FILE *to);
/* Prints the whole stacks of the first culprits. Without `all`, it prints only the innermost frames
 * of a rank that is held up in library code. */
void lines_print_stacks(const cause *, bool all, FILE *to);

#endif
