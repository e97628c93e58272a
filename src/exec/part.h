/* SPDX-License-Identifier: Apache-2.0
 *
 * The parts of a large run (docs/internals/design.md). Part 0 is chunk 0, which has the tokens and
 * compares the calls of two ranks. The other parts divide the remaining chunks evenly.
 *
 * Where each rank gives its own counts, each transfer is divided by its own length, which both of
 * its ends know. A short one stays in part 0. */
#ifndef HKI_EXEC_PART_H
#define HKI_EXEC_PART_H

#include "exec/exec.h"

/* Equal on all ranks. */
typedef struct hki_split {
    uint32_t parts;     /* after part 0 */
    size_t least_elems; /* of a block that is split; more than a chunk */
} hki_split;

/* Returns whether a step of the whole program has work outside part 0. */
bool hki_split_has_step(const hki_program *, hki_split, uint32_t step);
/* Starts part k of `whole` as an event-driven run, and stores the part's program. The caller has
 * set `port`, the three lists, and working memory as for `whole` in base[HKI_TEMP] and `lent`. */
void hki_run_start_part(hki_run *, hki_program *, const hki_run *whole, hki_split, uint32_t k);

#endif
