/* SPDX-License-Identifier: Apache-2.0
 *
 * Detects that the weights under local SGD were replaced, from a fixed sample of their elements.
 * The caller owns the detector and the samples, and serializes access. Nothing is allocated. */
#ifndef HOCKET_UNSTABLE_REPLACEMENT_H
#define HOCKET_UNSTABLE_REPLACEMENT_H

#include <hocket/hocket.h>
#include <stdbool.h>

#ifdef __cplusplus
extern "C" {
#endif

enum { HK_SAMPLE_PER_PARAM = 16 };

/* Lengths are distances between samples. A negative one is unknown. */
typedef struct hk_tool_lengths {
    double longest;  /* since the last synchronization */
    double previous; /* longest of the interval before: a jump that recurs is part of training */
    double usual;    /* decaying maximum of the others */
    int outliers;    /* left out of `usual` */
} hk_tool_lengths;

/* What a rank has seen. Ranks exchange it at each synchronization. Flags are 0 or 1. */
typedef struct hk_tool_evidence {
    double steps; /* set by the caller: those of this interval */
    double
        unrelated; /* set by the caller: after a replacement, little of the old weights is left */
    double replaced;
    double load;   /* a change that training does not explain, or 0 */
    double change; /* decaying maximum of all changes, including steps */
    double first;  /* the first step, if it may contain a load, or 0 */
    double later;  /* the longest step after it */
    double limit;  /* the longest first step of another rank that this rank's steps can explain */
} hk_tool_evidence;

typedef struct hk_tool_replacement {
    hk_tool_evidence seen; /* up to date after each call. Bindings read nothing else */
    hk_tool_lengths steps, between;
    double last;     /* length of the last step */
    double shortest; /* of the first few steps; 0 if one was only weight decay */
    double path;     /* of all steps of this interval */
    uint64_t count;  /* of all steps */
    bool resumed;
    bool accumulates;      /* the first step was empty */
    bool step_is_large;    /* the longest one */
    bool between_is_whole; /* the longest change between steps has covered a parameter */
    bool is_certain;       /* of a replacement in this interval, whatever later steps show */
} hk_tool_replacement;

/* Forgets all earlier steps. `resumed`: training has begun before. `marks` has seen.replaced of a
 * saved state in bit 0, and seen.load > 0 in bit 1. `start` is the sample of the last
 * synchronization. All samples have n elements. */
HK_API void hk_tool_replacement_init(hk_tool_replacement *r, bool resumed, unsigned marks,
                                     const double *start, const double *now, size_t n);
/* Records the change from `old` to `now`, for which the program may have `announced` a step.
 * `backward` is the sample during that step's backward pass, or NULL if that was not seen. */
HK_API void hk_tool_replacement_step(hk_tool_replacement *r, bool announced, const double *old,
                                     const double *backward, const double *now, size_t n);
/* Records a synchronization. */
HK_API void hk_tool_replacement_next_interval(hk_tool_replacement *r);
/* Returns whether some ranks have loaded other weights and some have not, and one of each. */
HK_API bool hk_tool_replacement_find_partial_load(const hk_tool_evidence *all, int ranks,
                                                  int *loaded, int *kept);

#ifdef __cplusplus
}
#endif
#endif
