/* SPDX-License-Identifier: Apache-2.0
 * What a communicator would choose for a call, and how long that should take. */
#ifndef HKI_CHOICE_H
#define HKI_CHOICE_H

#include "algo/algo.h"

typedef struct hki_choice {
    const hki_algo *algo; /* NULL: none can do the call */
    hki_call call;
} hki_choice;

/* The choice for a vector variant does not depend on `count`. wire: as in hk_options. */
hki_choice hki_choice_of(hk_comm *, hki_op, size_t count, hk_dtype, hk_redop, const char *wire);
/* Returns the microseconds on a usual machine, with the rates of links that were measured. 0: not
 * known for vector variants and for more than 32 ranks. */
double hki_choice_predict_us(const hk_comm *, hki_choice);

#endif
