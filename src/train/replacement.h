/* SPDX-License-Identifier: Apache-2.0
 * Detects that the weights under local SGD were replaced, from a fixed sample of their elements.
 * The caller owns the detector and the samples, and serializes access. Nothing is allocated. */
#ifndef HKI_REPLACEMENT_H
#define HKI_REPLACEMENT_H

#include "base/base.h"

enum { HKI_SAMPLE_PER_PARAM = 16 };

/* Step lengths are squared distances between samples. A negative length is unknown. */
typedef struct hki_replacement {
    double longest;  /* since the last synchronization */
    double previous; /* longest of the interval before: a jump that recurs is part of training */
    double usual;    /* decaying maximum of the other steps */
    double first;    /* of the first step */
    double last;     /* of the last step */
    double later;    /* of the longest step after the first */
    double shortest; /* of the first few steps; 0 if one was only weight decay */
    double load;     /* see hki_evidence */
    uint64_t count;  /* of all steps */
    int outliers;    /* steps left out of `usual` */
    bool large;      /* the longest step moved half of the sample by more than 10 % */
    bool first_may_be_load;
    bool was_replaced; /* before this state was saved */
} hki_replacement;

/* What a rank has seen. Ranks exchange it at each synchronization. */
typedef struct hki_evidence {
    uint64_t steps; /* in this interval */
    uint64_t replaced;
    double load;   /* a change that training does not explain, or 0 */
    double change; /* decaying maximum of all changes, including steps */
    double first;  /* the first step, if it may contain a load, or 0 */
    double later;  /* the longest step after it */
    double limit;  /* the longest first step of another rank that this rank's steps can explain */
} hki_evidence;

/* Forgets all earlier steps. `resumed`: training has begun before. */
void hki_replacement_init(hki_replacement *r, bool resumed);
/* Records a step of the inner optimizer, between two samples of n elements. */
void hki_replacement_step(hki_replacement *r, const double *old, const double *now, size_t n);
/* Records a synchronization. */
void hki_replacement_next_interval(hki_replacement *r);
/* Records a change where no step was announced. `start` is the last synchronization's sample. */
void hki_replacement_outside(hki_replacement *r, const double *start, const double *old,
                             const double *now, size_t n);
bool hki_replacement_detected(const hki_replacement *r);
/* `unrelated`: the weights were replaced, and little of the old ones is left. */
hki_evidence hki_replacement_evidence(const hki_replacement *r, uint64_t steps, bool unrelated);
/* Returns whether some ranks have loaded other weights and some have not, and one of each. */
bool hki_replacement_find_partial_load(const hki_evidence *all, int ranks, int *loaded, int *kept);

/* Returns the evidence of a load in two bits, for a saved state. It is usually 0. */
unsigned hki_replacement_marks(const hki_replacement *r);
/* Continues with that evidence. `start` is the sample of the last synchronization. */
void hki_replacement_restore(hki_replacement *r, unsigned marks, const double *start,
                             const double *now, size_t n);

#endif
