/* SPDX-License-Identifier: Apache-2.0
 *
 * Which algorithms the user wants, and in which order they are tried. */
#ifndef HKI_WISH_H
#define HKI_WISH_H

#include "algo/algo.h"

/* Which algorithms a call may use: a byte for each, 1 + its place in hki_algos, the first choice
 * lowest. 0: any. With HKI_WISH_NOT: any but these. */
typedef uint64_t hki_wish;
#define HKI_WISH_NOT ((hki_wish)0xff << 56)
hki_wish hki_wish_for(const hki_algo *);           /* NULL: any */
const hki_algo *hki_wish_at(hki_wish, unsigned k); /* the k-th that is named, or NULL */
bool hki_wish_excludes(hki_wish, const hki_algo *);

/* Wishes by operation, from text: names in the order in which they are tried, of every operation
 * that has them, or after the name of an operation for this one alone. "ring,direct",
 * "all_reduce:ring,direct;broadcast:binomial", "all_reduce:^ring". Names given for one operation
 * are tried first. Letter case and spaces around names are ignored. */
typedef struct hki_forced {
    hki_wish by_op[HKI_OPS];
} hki_forced;

/* false, and the offending part in error, if a name is unknown. NULL wishes nothing. */
bool hki_forced_parse(const char *text, hki_forced *, char error[160]);

#endif
