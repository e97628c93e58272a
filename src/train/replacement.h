/* SPDX-License-Identifier: Apache-2.0
 * Detects that the weights under local SGD were replaced, from a fixed sample of their elements.
 * The caller owns the detector and serializes access. Nothing is allocated. */
#ifndef HKI_REPLACEMENT_H
#define HKI_REPLACEMENT_H

#include "base/base.h"

enum { HKI_SAMPLE_PARAMS = 32, HKI_SAMPLE_PER_PARAM = 16 };

typedef struct hki_weight_sample {
    size_t n;
    double values[HKI_SAMPLE_PARAMS * HKI_SAMPLE_PER_PARAM];
} hki_weight_sample;

/* Step lengths are squared distances between samples. A negative length is unknown. */
typedef struct hki_replacement {
    hki_weight_sample sample;
    double longest;  /* since the last synchronization */
    double previous; /* longest of the interval before: a jump that recurs is part of training */
    double usual;    /* decaying maximum of the other steps */
    double first;    /* of the first step */
    int outliers;    /* steps left out of `usual` */
    bool large;      /* the longest step moved half of the sample by more than 10 % */
} hki_replacement;

/* Forgets all earlier steps. */
void hki_replacement_init(hki_replacement *r, const hki_weight_sample *now);
/* Records the weights after a step of the inner optimizer. */
void hki_replacement_step(hki_replacement *r, const hki_weight_sample *now);
/* Records the weights after a synchronization. */
void hki_replacement_next_interval(hki_replacement *r, const hki_weight_sample *now);
/* Returns whether the weights were probably replaced since the last synchronization. */
bool hki_replacement_detected(const hki_replacement *r);

#endif
