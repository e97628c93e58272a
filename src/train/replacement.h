/* SPDX-License-Identifier: Apache-2.0
 * Detects that the weights under local SGD were replaced, from a fixed sample of their elements.
 * The caller owns the detector and the samples, and serializes access. Nothing is allocated. */
#ifndef HKI_REPLACEMENT_H
#define HKI_REPLACEMENT_H

#include "base/base.h"

enum { HKI_SAMPLE_PER_PARAM = 16 };

/* What has changed the weights outside of a step. Ranks that are two levels apart disagree. */
typedef enum hki_outside_change {
    HKI_CHANGE_UNSEEN = -1,
    HKI_CHANGE_NONE,
    HKI_CHANGE_CONSTRAINT,
    HKI_CHANGE_SHRINKAGE,
    HKI_CHANGE_LOAD
} hki_outside_change;

/* Step lengths are squared distances between samples. A negative length is unknown. */
typedef struct hki_replacement {
    double longest;  /* since the last synchronization */
    double previous; /* longest of the interval before: a jump that recurs is part of training */
    double usual;    /* decaying maximum of the other steps */
    double first;    /* of the first step */
    double shortest, previous_shortest; /* not zero, of this interval and of the one before */
    uint64_t count;                     /* of the steps that were not zero */
    int outliers;                       /* steps left out of `usual` */
    bool large;        /* the longest step moved half of the sample by more than 10 % */
    bool whole;        /* it changed all sampled elements of a parameter */
    bool varied;       /* the first parameter then had no two equal ones */
    bool was_replaced; /* before this state was saved */
    hki_outside_change outside;
} hki_replacement;

/* What a rank has seen since the last synchronization. Ranks exchange it. */
typedef struct hki_evidence {
    int64_t outside, replaced, large;
    double longest;     /* its longest step; negative if it has made none */
    double jump;        /* the same if the rank's other steps cannot explain it, or else 0 */
    double limit;       /* the longest step of another rank that this rank's steps can explain */
    double large_limit; /* the same, for a large step */
} hki_evidence;

/* Forgets all earlier steps. */
void hki_replacement_init(hki_replacement *r);
/* Records a step of the inner optimizer, between two samples of n elements. */
void hki_replacement_step(hki_replacement *r, const double *old, const double *now, size_t n);
/* Records a synchronization. */
void hki_replacement_next_interval(hki_replacement *r);
/* Classifies a change from `old` to `now`. The step before it began at `previous`. */
hki_outside_change hki_replacement_classify(const double *previous, const double *old,
                                            const double *now, size_t n);
hki_evidence hki_replacement_evidence(const hki_replacement *r);
/* Returns whether some ranks have loaded other weights and some have not, and one of each. */
bool hki_replacement_find_partial_load(const hki_evidence *all, int ranks, int *loaded, int *kept);

/* Returns the evidence of a load in four bits, for a saved state. It is usually 0. */
unsigned hki_replacement_marks(const hki_replacement *r);
/* Continues with that evidence. `start` is the sample of the last synchronization. */
void hki_replacement_restore(hki_replacement *r, unsigned marks, bool is_first_step,
                             const double *start, const double *now, size_t n);

#endif
