/* SPDX-License-Identifier: Apache-2.0
 * Counts what an algorithm sends between sites, by building its plans for one rank per host. */
#ifndef HKI_CROSSINGS_H
#define HKI_CROSSINGS_H

#include "algo/algo.h"

#define HKI_CROSSINGS_HOSTS 256 /* the plans of more take too long to build */

/* Returns a figure that is proportional to those bytes, and that does not depend on the call's
 * size or rank; 0 without memory. The call's layout has sites. */
uint64_t hki_crossings(const hki_algo *, const hki_call *, bool declares_sites);

#endif
