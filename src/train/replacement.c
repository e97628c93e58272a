/* SPDX-License-Identifier: Apache-2.0
 *
 * A large step that is RATIO times as long as every other recent step counts as a replacement of
 * the weights. python/hocket/_replacement.py has the same rule. Lengths are kept squared here,
 * which avoids libm.
 *
 * After a replacement, the next synchronization warns. Training then restarts from the
 * uncompressed average, without outer momentum. The rule has these limits:
 *
 * - It misses a jump that is small, recurs, or has no other step to compare with.
 * - It forgets a jump if you resume from a state saved before the next synchronization.
 * - It can mistake Lookahead or drastic clipping for loaded weights.
 * - If only some ranks load weights, old and new ones are averaged, with a warning.
 *
 * PyTorch's LocalSGD also samples the weights during backward, to tell outside changes from the
 * optimizer's. A large change on only some ranks then raises `Invalid`: call `reset()` to
 * continue. This check is not triggered by clipping, or by weights that you swap back before the
 * next step. */
#include "train/replacement.h"

#include <math.h>

enum {
    RATIO = 10,
    MAX_OUTLIERS = 2, /* later ones raise the reference, so that bursty training is left alone */
    UNKNOWN = -1
};
static const double decay = 0.9;      /* of the usual length, per synchronization */
static const double near_zero = 0.03; /* of the mean magnitude of the sample */

static double larger(double a, double b) { return a > b ? a : b; }

static bool has_outlier(const hki_replacement *r)
{
    const double reference = larger(r->usual, r->previous);
    return isinf(r->longest) || (reference >= 0 && r->longest > RATIO * RATIO * reference);
}

/* Returns whether half of the weights of at least this magnitude moved by more than 10 %. */
static bool half_moved(const hki_weight_sample *old, const hki_weight_sample *now, double magnitude)
{
    size_t counted = 0, close = 0;
    for (size_t i = 0; i < now->n; i++) {
        const double a = old->values[i], b = now->values[i];
        if (fabs(a) < magnitude) continue;
        counted++;
        close += fabs(a - b) <= 0.1 * larger(fabs(a), fabs(b));
    }
    return 2 * close <= counted;
}

/* Any step changes a bias near zero by 10 %, so half of the other weights must move too. */
static bool is_large(const hki_weight_sample *old, const hki_weight_sample *now)
{
    double mean = 0;
    for (size_t i = 0; i < old->n; i++)
        mean += fabs(old->values[i]) / (double)old->n;
    return half_moved(old, now, 0) && half_moved(old, now, near_zero * mean);
}

void hki_replacement_init(hki_replacement *r, const hki_weight_sample *now)
{
    *r = (hki_replacement){*now, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN, 0, false};
}

void hki_replacement_step(hki_replacement *r, const hki_weight_sample *now)
{
    double length = 0;
    bool finite = true;
    for (size_t i = 0; i < now->n; i++) {
        const double a = r->sample.values[i], b = now->values[i];
        length += (a - b) * (a - b);
        finite = finite && isfinite(b);
    }
    /* Training can make finite weights non-finite, but not the reverse. */
    if (!isfinite(length)) length = finite ? HUGE_VAL : 0;
    if (length > r->longest) r->large = isinf(length) || is_large(&r->sample, now);
    r->sample = *now;
    if (r->first < 0) r->first = length;
    /* A program that begins with an empty step accumulates gradients. Such steps say nothing. */
    if (length <= 0 && r->first <= 0) return;
    const double shorter = length < r->longest ? length : r->longest;
    if (isfinite(shorter)) r->usual = larger(r->usual, shorter);
    r->longest = larger(r->longest, length);
}

void hki_replacement_next_interval(hki_replacement *r, const hki_weight_sample *now)
{
    const bool excluded = isinf(r->longest) || (has_outlier(r) && r->outliers < MAX_OUTLIERS);
    r->outliers += excluded;
    r->usual = larger(r->usual * decay * decay, excluded ? UNKNOWN : r->longest);
    r->previous = r->longest;
    r->longest = UNKNOWN;
    r->sample = *now;
}

bool hki_replacement_detected(const hki_replacement *r) { return r->large && has_outlier(r); }
