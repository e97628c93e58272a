/* SPDX-License-Identifier: Apache-2.0
 * The end of a rank in the tests of recovery on processes. */
#ifndef TEST_SURVIVOR_H
#define TEST_SURVIVOR_H

#include "processes.h"

enum { ENDED = 7 }; /* the exit code of a rank that does not continue */

/* Shrinks until a sum succeeds. Says which processes took part, as a bit mask. */
static inline int sum_and_end(hk_comm *comm, int rank, int out)
{
    int mine = 1 << rank, all;
    while (hk_all_reduce(&mine, &all, 1, HK_I32, HK_SUM, comm, NULL, NULL)) {
        hk_comm *next;
        if (hk_comm_shrink(comm, 0, &next, NULL)) return say_error(out, NULL), ENDED;
        hk_comm_destroy(comm);
        comm = next;
    }
    say(out, "ranks %x", all);
    hk_comm_destroy(comm);
    return FINE;
}

#endif
