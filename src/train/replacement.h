/* SPDX-License-Identifier: Apache-2.0
 *
 * Detects that the weights under local SGD were replaced, from a fixed sample of their elements.
 * The caller owns the detector and the samples, and serializes access. Nothing is allocated. */
#ifndef HKI_REPLACEMENT_H
#define HKI_REPLACEMENT_H

#include "base/base.h"

enum { HKI_SAMPLE_PER_PARAM = 16 };

/* Lengths are distances between samples. A negative one is unknown. */
typedef struct hki_replacement_lengths {
    double longest;  /* since the last synchronization */
    double previous; /* longest of the interval before: a jump that recurs is part of training */
    double usual;    /* decaying maximum of the others */
    int outliers;    /* left out of `usual` */
} hki_replacement_lengths;

/* What a rank has seen. Ranks exchange it at each synchronization. Flags are 0 or 1. */
typedef struct hki_replacement_evidence {
    double steps; /* set by the caller: those of this interval */
    double
        unrelated; /* set by the caller: after a replacement, little of the old weights is left */
    double replaced;
    double load;   /* a change that training does not explain, or 0 */
    double change; /* decaying maximum of all changes, including steps */
    double first;  /* the first step, if it may contain a load, or 0 */
    double later;  /* the longest step after it */
    double limit;  /* the longest first step of another rank that this rank's steps can explain */
} hki_replacement_evidence;

typedef struct hki_replacement {
    hki_replacement_evidence seen; /* up to date after each call. Bindings read nothing else */
    hki_replacement_lengths steps, between;
    double last;     /* length of the last step */
    double shortest; /* of the first few steps; 0 if one was only weight decay */
    double path;     /* of all steps of this interval */
    uint64_t count;  /* of all steps */
    bool resumed;
    bool accumulates;      /* the first step was empty */
    bool step_is_large;    /* the longest one */
    bool between_is_whole; /* the longest change between steps has covered a parameter */
    bool is_certain;       /* of a replacement in this interval, whatever later steps show */
} hki_replacement;

/* Forgets all earlier steps. `resumed`: training has begun before. `marks` has seen.replaced of a
 * saved state in bit 0, and seen.load > 0 in bit 1. `start` is the sample of the last
 * synchronization. All samples have n elements. */
HKI_EXPORT void hki_replacement_init(hki_replacement *r, bool resumed, unsigned marks,
                                     const double *start, const double *now, size_t n);
/* Records the change from `old` to `now`, for which the program may have `announced` a step.
 * `backward` is the sample during that step's backward pass, or NULL if that was not seen. */
HKI_EXPORT void hki_replacement_step(hki_replacement *r, bool announced, const double *old,
                                     const double *backward, const double *now, size_t n);
/* Records a synchronization. */
HKI_EXPORT void hki_replacement_next_interval(hki_replacement *r);
/* Returns whether some ranks have loaded other weights and some have not, and one of each. */
HKI_EXPORT bool hki_replacement_find_partial_load(const hki_replacement_evidence *all, int ranks,
                                                  int *loaded, int *kept);

#endif
