/* SPDX-License-Identifier: Apache-2.0
 * A large step that is RATIO times as long as every other recent step counts as a replacement of
 * the weights. python/hocket/_replacement.py has the same rule. Lengths are kept squared here,
 * which avoids libm. */
#include "train/replacement.h"

#include <math.h>

enum {
    RATIO = 10,
    MAX_OUTLIERS = 2, /* later ones raise the reference, so that bursty training is left alone */
    UNKNOWN = -1
};
static const double decay = 0.9; /* of the usual length, per synchronization */

static double larger(double a, double b) { return a > b ? a : b; }

static bool has_outlier(const hki_replacement *r)
{
    const double reference = larger(r->usual, r->previous);
    return isinf(r->longest) || (reference >= 0 && r->longest > RATIO * RATIO * reference);
}

void hki_replacement_init(hki_replacement *r, const hki_weight_sample *now)
{
    *r = (hki_replacement){*now, UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN, 0, false};
}

void hki_replacement_step(hki_replacement *r, const hki_weight_sample *now)
{
    double length = 0;
    size_t close = 0;
    bool finite = true;
    for (size_t i = 0; i < now->n; i++) {
        const double a = r->sample.values[i], b = now->values[i];
        length += (a - b) * (a - b);
        close += fabs(a - b) <= 0.1 * larger(fabs(a), fabs(b));
        finite = finite && isfinite(b);
    }
    /* Training can make finite weights non-finite, but not the reverse. */
    if (!isfinite(length)) length = finite ? HUGE_VAL : 0;
    r->sample = *now;
    if (r->first < 0) r->first = length;
    /* A program that begins with an empty step accumulates gradients. Such steps say nothing. */
    if (length <= 0 && r->first <= 0) return;
    const double shorter = length < r->longest ? length : r->longest;
    if (isfinite(shorter)) r->usual = larger(r->usual, shorter);
    if (length > r->longest) {
        r->longest = length;
        r->large = 2 * close <= now->n || isinf(length);
    }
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
