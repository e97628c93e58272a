/* SPDX-License-Identifier: Apache-2.0
 *
 * A large step that is RATIO times as long as every other recent step counts as a replacement of
 * the weights. python/hocket/_replacement.py has the same rule. Lengths are kept squared here,
 * which avoids libm.
 *
 * The next synchronization then warns. Training restarts from the uncompressed average, without
 * outer momentum. That rule misses a jump that is small or recurs, and can mistake Lookahead or a
 * loss spike for one.
 *
 * The synchronization fails if only some ranks have loaded weights. A load looks like a part of the
 * next step, and a loss spike can be of any length. So length alone is no evidence, but these are:
 *
 * - A whole parameter changed where no step was made, and further than the steps explain. C sees
 *   that before hk_local_sgd_finish, and PyTorch's LocalSGD also before each backward pass.
 * - After a replacement, the weights are unrelated to the old ones. A spike adds to those.
 * - A large step is JUMP_RATIO times as long as the rank's others. If that was a spike, it has
 *   ruined the weights, which must not be averaged either.
 * - The very first step is FIRST_RATIO times as long as all later ones of all ranks, and another
 *   rank's steps are steady. */
#include "train/replacement.h"

#include <math.h>

enum {
    RATIO = 10,
    MAX_OUTLIERS = 2, /* later ones raise the reference, so that bursty training is left alone */
    LOAD_RATIO = 4,   /* of a load to recent steps */
    JUMP_RATIO = 100, /* of a large step that counts as a load, to the rank's other steps */
    FIRST_RATIO = 1000,
    MIN_STEPS = 8, /* of a rank, before they count as steady */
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

/* Clipping, pruning and the renormalization of embeddings change only some elements. */
static bool changes_whole_parameter(const double *old, const double *now, size_t n)
{
    size_t changed = 0;
    for (size_t i = 0; i < n && changed < HKI_SAMPLE_PER_PARAM; i++)
        changed = (i % HKI_SAMPLE_PER_PARAM ? changed : 0) +
                  (fabs(now[i]) > 0 && !(fabs(old[i] - now[i]) <= 0));
    return changed == HKI_SAMPLE_PER_PARAM;
}

static bool only_decays(const double *old, const double *now, size_t n)
{
    for (size_t i = 0; i < n; i++)
        if (fabs(now[i]) > fabs(old[i])) return false;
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

void hki_replacement_init(hki_replacement *r, bool resumed)
{
    *r = (hki_replacement){.longest = UNKNOWN,
                           .previous = UNKNOWN,
                           .usual = UNKNOWN,
                           .first = UNKNOWN,
                           .last = UNKNOWN,
                           .shortest = HUGE_VAL,
                           .first_may_be_load = !resumed};
}

void hki_replacement_step(hki_replacement *r, const double *old, const double *now, size_t n)
{
    const double length = squared_distance(old, now, n);
    const double others = larger(r->longest, r->usual);
    if (length > r->longest) r->large = isinf(length) || is_large(old, now, n);
    if (r->count >= MIN_STEPS && r->large && others > 0 &&
        length > JUMP_RATIO * JUMP_RATIO * others)
        r->load = larger(r->load, length);
    if (!r->count) r->first_may_be_load &= changes_whole_parameter(old, now, n);
    if (r->count || !r->first_may_be_load) r->later = larger(r->later, length);
    if (r->count++ < MIN_STEPS)
        r->shortest = only_decays(old, now, n) ? 0 : smaller(r->shortest, length);
    r->last = length;
    if (r->first < 0) r->first = length;
    /* A program that begins with an empty step accumulates gradients. Such steps say nothing. */
    if (length <= 0 && r->first <= 0) return;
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
    r->load = 0;
    r->was_replaced = false;
}

void hki_replacement_outside(hki_replacement *r, const double *start, const double *old,
                             const double *now, size_t n)
{
    const double change = squared_distance(old, now, n);
    const double step = larger(larger(r->longest, r->usual), squared_distance(start, old, n) / 4);
    const bool may_be_update = r->count && r->last <= 0; /* which the last step lacked */
    if (!may_be_update && change > LOAD_RATIO * LOAD_RATIO * step &&
        changes_whole_parameter(old, now, n))
        r->load = larger(r->load, change);
    hki_replacement_step(r, old, now, n);
}

bool hki_replacement_detected(const hki_replacement *r)
{
    return r->was_replaced || (r->large && has_outlier(r));
}

hki_evidence hki_replacement_evidence(const hki_replacement *r, uint64_t steps, bool unrelated)
{
    const double change = larger(larger(r->longest, r->usual), 0);
    const double first = r->first_may_be_load ? r->first : 0;
    const double longest = larger(first, r->later);
    const bool has_gradients = r->count >= MIN_STEPS && r->shortest > 0;
    const double spread = has_gradients ? longest / r->shortest : 0;
    return (hki_evidence){
        .steps = steps,
        .replaced = hki_replacement_detected(r),
        .load = unrelated ? change : r->load,
        .change = change,
        .first = first,
        .later = r->later,
        .limit = has_gradients ? spread * spread * longest * FIRST_RATIO * FIRST_RATIO : HUGE_VAL};
}

bool hki_replacement_find_partial_load(const hki_evidence *all, int ranks, int *loaded, int *kept)
{
    double later = 0;
    for (int r = 0; r < ranks; r++)
        later = larger(later, all[r].later);
    for (*loaded = 0; *loaded < ranks; ++*loaded) {
        const hki_evidence *own = &all[*loaded];
        const double first = own->first > later * FIRST_RATIO * FIRST_RATIO ? own->first : 0;
        for (*kept = 0; (own->load > 0 || first > 0) && *kept < ranks; ++*kept) {
            const hki_evidence *other = &all[*kept];
            /* A rank with fewer steps may have missed what all ranks do. */
            if (other == own || other->steps < own->steps) continue;
            const bool is_still = !other->replaced &&
                                  LOAD_RATIO * LOAD_RATIO * other->change < own->load;
            if (is_still || other->limit < first) return true;
        }
    }
    return false;
}

unsigned hki_replacement_marks(const hki_replacement *r)
{
    return (unsigned)hki_replacement_detected(r) | (unsigned)(r->load > 0) << 1;
}

void hki_replacement_restore(hki_replacement *r, unsigned marks, const double *start,
                             const double *now, size_t n)
{
    if (marks) r->longest = squared_distance(start, now, n);
    r->was_replaced = marks & 1;
    r->load = marks & 2 ? r->longest : 0;
}
