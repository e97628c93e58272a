/* SPDX-License-Identifier: Apache-2.0
 *
 * A large step that is RATIO times as long as every other recent step counts as a replacement of
 * the weights. python/hocket/_replacement.py has the same rule. Lengths are kept squared here,
 * which avoids libm.
 *
 * If all ranks have replaced their weights, the next synchronization warns. Training then restarts
 * from the uncompressed average, without outer momentum. That rule misses a jump that is small or
 * recurs, and can mistake Lookahead for one. Only the outer momentum depends on it.
 *
 * If only some ranks have, the synchronization fails. A change that no step explains, as before
 * hk_local_sgd_finish, counts at any size. Otherwise a load is part of the next step, and shows
 * only if that step is far longer than all others, on this rank and on those that kept their
 * weights. PyTorch's LocalSGD also samples during backward, so it sees each change by itself. */
#include "train/replacement.h"

#include <math.h>

enum {
    RATIO = 10,
    MAX_OUTLIERS = 2, /* later ones raise the reference, so that bursty training is left alone */
    MIN_STEPS = 4,    /* of another rank, before a step that is not large can count as a load */
    UNKNOWN = -1
};
static const double decay = 0.9;      /* of the usual length, per synchronization */
static const double near_zero = 0.03; /* of the mean magnitude of the sample */

static double larger(double a, double b) { return a > b ? a : b; }
static double smaller(double a, double b) { return a < b ? a : b; }

static bool has_outlier(const hki_replacement *r)
{
    const double reference = larger(r->usual, r->previous);
    return isinf(r->longest) || (reference >= 0 && r->longest > RATIO * RATIO * reference);
}

/* Returns whether half of the weights of at least this magnitude moved by more than 10 %. */
static bool half_moved(const double *old, const double *now, size_t n, double magnitude)
{
    size_t counted = 0, close = 0;
    for (size_t i = 0; i < n; i++) {
        const double a = old[i], b = now[i];
        if (fabs(a) < magnitude) continue;
        counted++;
        close += fabs(a - b) <= 0.1 * larger(fabs(a), fabs(b));
    }
    return 2 * close <= counted;
}

/* Any step changes a bias near zero by 10 %, so half of the other weights must move too. */
static bool is_large(const double *old, const double *now, size_t n)
{
    double mean = 0;
    for (size_t i = 0; i < n; i++)
        mean += fabs(old[i]) / (double)n;
    return half_moved(old, now, n, 0) && half_moved(old, now, n, near_zero * mean);
}

static bool differ(double a, double b) { return islessgreater(a, b) || isunordered(a, b); }

/* Clipping, pruning and the renormalization of embeddings change only some elements. */
static bool changes_whole_parameter(const double *old, const double *now, size_t n)
{
    size_t changed = 0;
    for (size_t i = 0; i < n && changed < HKI_SAMPLE_PER_PARAM; i++)
        changed = (i % HKI_SAMPLE_PER_PARAM ? changed : 0) + differ(old[i], now[i]);
    return changed == HKI_SAMPLE_PER_PARAM;
}

static bool is_varied(const double *sample, size_t n)
{
    for (size_t i = 0; i < hki_min(n, HKI_SAMPLE_PER_PARAM); i++)
        for (size_t k = 0; k < i; k++)
            if (!differ(sample[i], sample[k])) return false;
    return true;
}

static double squared_distance(const double *old, const double *now, size_t n)
{
    double length = 0;
    bool finite = true;
    for (size_t i = 0; i < n; i++) {
        length += (old[i] - now[i]) * (old[i] - now[i]);
        finite = finite && isfinite(now[i]);
    }
    /* Training can make finite weights non-finite, but not the reverse. */
    return isfinite(length) ? length : finite ? HUGE_VAL : 0;
}

void hki_replacement_init(hki_replacement *r)
{
    *r = (hki_replacement){.longest = UNKNOWN,
                           .previous = UNKNOWN,
                           .usual = UNKNOWN,
                           .first = UNKNOWN,
                           .shortest = HUGE_VAL,
                           .previous_shortest = HUGE_VAL,
                           .outside = HKI_CHANGE_UNSEEN};
}

void hki_replacement_step(hki_replacement *r, const double *old, const double *now, size_t n)
{
    const double length = squared_distance(old, now, n);
    if (length > r->longest) {
        r->large = isinf(length) || is_large(old, now, n);
        r->whole = changes_whole_parameter(old, now, n);
        r->varied = is_varied(now, n);
    }
    if (r->first < 0) r->first = length;
    /* A program that begins with an empty step accumulates gradients. Such steps say nothing. */
    if (length <= 0 && r->first <= 0) return;
    r->count += length > 0;
    if (length > 0) r->shortest = smaller(r->shortest, length);
    const double shorter = smaller(length, r->longest);
    if (isfinite(shorter)) r->usual = larger(r->usual, shorter);
    r->longest = larger(r->longest, length);
}

void hki_replacement_next_interval(hki_replacement *r)
{
    const bool excluded = isinf(r->longest) || (has_outlier(r) && r->outliers < MAX_OUTLIERS);
    r->outliers += excluded;
    r->usual = larger(r->usual * decay * decay, excluded ? UNKNOWN : r->longest);
    r->previous = r->longest;
    r->longest = UNKNOWN;
    r->previous_shortest = r->shortest;
    r->shortest = HUGE_VAL;
    r->was_replaced = false;
    r->outside = HKI_CHANGE_UNSEEN;
}

static bool moves_toward(const double *goal, const double *old, const double *now, size_t n)
{
    for (size_t i = 0; i < n; i++)
        if (isfinite(old[i]) &&
            !(smaller(old[i], goal[i]) <= now[i] && now[i] <= larger(old[i], goal[i])))
            return false;
    return true;
}

/* Clipping, pruning and renormalization move a parameter toward zero, or undo part of the step. */
hki_outside_change hki_replacement_classify(const double *previous, const double *old,
                                            const double *now, size_t n)
{
    if (!memcmp(old, now, n * sizeof *now)) return HKI_CHANGE_NONE;
    static const double zeros[HKI_SAMPLE_PER_PARAM];
    for (size_t at = 0; at < n; at += HKI_SAMPLE_PER_PARAM) {
        const size_t part = hki_min(n - at, HKI_SAMPLE_PER_PARAM);
        if (!moves_toward(zeros, old + at, now + at, part) &&
            !moves_toward(previous + at, old + at, now + at, part))
            return HKI_CHANGE_LOAD;
    }
    const bool is_long = squared_distance(old, now, n) > 4 * squared_distance(previous, old, n);
    return is_long && changes_whole_parameter(old, now, n) ? HKI_CHANGE_SHRINKAGE
                                                           : HKI_CHANGE_CONSTRAINT;
}

/* Returns the longest plausible step. `own`: it is to judge this rank's longest. Few steps say
 * little, and so do those whose lengths vary widely. */
static double limit(const hki_replacement *r, bool large, bool own)
{
    if (!large && !own && r->count && r->count < MIN_STEPS) return HUGE_VAL;
    const double reference = larger(larger(r->usual, r->previous), 0);
    const double spread = larger(reference / smaller(r->shortest, r->previous_shortest), 1);
    const double steps = larger((double)r->count - own, 1);
    const double factor = RATIO * (1 + 100 / (steps * steps * steps)) * (large ? 1 : 3);
    return factor * factor * spread * (own ? reference : larger(reference, r->longest));
}

hki_evidence hki_replacement_evidence(const hki_replacement *r)
{
    const bool replaced = r->was_replaced || (r->large && has_outlier(r));
    /* Ordinary steps are large for a few weights near zero. */
    const bool large = r->large && (replaced || r->varied);
    const bool stands_out = r->whole && r->longest > limit(r, large, true);
    const double longest = larger(r->longest, 0);
    return (hki_evidence){.outside = r->outside,
                          .replaced = replaced,
                          .large = large,
                          .longest = longest,
                          .jump = replaced || stands_out ? longest : 0,
                          .limit = limit(r, false, false),
                          .large_limit = limit(r, true, false)};
}

bool hki_replacement_find_partial_load(const hki_evidence *all, int ranks, int *loaded, int *kept)
{
    int top = 0;
    *loaded = 0;
    *kept = -1;
    for (int r = 0; r < ranks; r++) {
        if (all[r].jump > all[top].jump) top = r;
        if (all[r].outside > all[*loaded].outside) *loaded = r;
        if (all[r].outside >= 0 && (*kept < 0 || all[r].outside < all[*kept].outside)) *kept = r;
    }
    if (*kept >= 0 && all[*loaded].outside - all[*kept].outside >= 2) return true;
    double most = 0;
    *loaded = top;
    *kept = -1;
    for (int r = ranks; r-- > 0;) {
        if (all[r].longest < 0 || RATIO * RATIO * all[r].longest >= all[top].jump) continue;
        most = larger(most, all[top].large ? all[r].large_limit : all[r].limit);
        *kept = r;
    }
    return *kept >= 0 && most < all[top].jump && (most > 0 || all[top].replaced);
}

unsigned hki_replacement_marks(const hki_replacement *r)
{
    const hki_evidence own = hki_replacement_evidence(r);
    const unsigned outside = r->outside >= HKI_CHANGE_SHRINKAGE ? (unsigned)r->outside : 0;
    return (unsigned)own.replaced | (unsigned)(r->whole && has_outlier(r)) << 1 | outside << 2;
}

void hki_replacement_restore(hki_replacement *r, unsigned marks, bool is_first_step,
                             const double *start, const double *now, size_t n)
{
    /* The first step had no other to be compared with. */
    if (marks & 3 || is_first_step) hki_replacement_step(r, start, now, n);
    r->was_replaced = marks & 1;
    if (marks >> 2) r->outside = (hki_outside_change)(marks >> 2 & 3);
}
