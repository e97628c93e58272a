/* SPDX-License-Identifier: Apache-2.0
 *
 * Writes plans as text and reads them back: parse(print(p)) equals p. docs/internals/plan.md has
 * the grammar.
 *
 *     plan all_reduce ring, rank 1 of 4, 1000 f32 sum, span 1
 *     in   4 blocks of 250
 *     out  4 blocks of 250
 *       0  send in[0] -> 2
 *       1  out[3] = reduce(from 0, in[3]), send -> 2
 *
 * What belongs to a process is not in the text: a user-defined operator is "user", and hazards are
 * derived again. Any input gives either a plan whose indices are all in range, or an error that
 * names the line. The parser does not say whether the plan is right: that is the task of the
 * checker.
 *
 * `numa`, `l3` and `sites` list all ranks as `hosts` does (`sites` the hosts), or give one number:
 * the consecutive members of each group. Sites count as declared unless `detected` follows. Without
 * `hosts`, a codec takes each rank for a host. Omitted `in` and `out` lines follow from the count,
 * or are empty for vector variants. `span` and `parts` default to the number of ranks. In-place
 * plans are printed after rewriting. The limits are 4096 ranks, 2^20 steps, 2^16 `temp` blocks,
 * 2^16 tokens, and 2^40 elements per block or call. */
#ifndef HKI_TEXT_H
#define HKI_TEXT_H

#include "plan/plan.h"

/* More is refused. Block lengths, offsets and counts are elements. */
enum {
    HKI_TEXT_RANKS = HKI_LAYOUT_RANKS,
    HKI_TEXT_STEPS = 1 << 20,
    HKI_TEXT_BLOCKS = 1 << 16,
    HKI_TEXT_TOKENS = 1 << 16,
    HKI_TEXT_ERROR = 160
};
#define HKI_TEXT_ELEMS (UINT64_C(1) << 40)
/* The line that states the format version of a plan file. A file without it has version 1. */
#define HKI_TEXT_FORMAT_LINE "# hocket plan format "
#define HKI_TEXT_FORMAT 1

/* Returns the length of the whole text; what fits is written, and ended with 0 if cap > 0 (as
 * snprintf). It has the line "chunks K of width, depth d" unless width is 0. */
size_t hki_plan_print(const hki_plan *, size_t width, uint32_t depth, char *buf, size_t cap);

/* Reads one plan from text[*used .. len), which may hold several; *used moves to where the next one
 * begins, len after the last. Line numbers in errors count from the start of text. `out` must have
 * been initialized; its storage is recycled. HK_INVALID: error tells why. HK_NO_MEMORY. */
hk_status hki_plan_parse(const char *text, size_t len, size_t *used, hki_plan *out,
                         char error[HKI_TEXT_ERROR]);

#endif
