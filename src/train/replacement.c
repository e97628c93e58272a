/* SPDX-License-Identifier: Apache-2.0
 *
 * A large step that is RATIO times as long as every other recent step counts as a replacement of
 * the weights. A change is large if half of the sample moves by more than 10 %. With PyTorch, the
 * change between two steps is measured separately and needs less evidence.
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
 *   rank's steps are steady.
 *
 * Unrelated means that a model of at least 256 weights is uncorrelated with what it was, at less
 * than twice the norm. The rule of the first step needs MIN_STEPS steps of another rank, so its
 * error can follow earlier synchronizations. A loss spike in the first step of C or NumPy counts
 * too.
 *
 * Changes are measured on 16 elements of each parameter, and in Python on at most 32 parameters.
 * A saved state keeps all evidence but that of the first step. */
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
static const double rounding = 1e-6;  /* of the sample's length */

static double larger(double a, double b) { return a > b ? a : b; }
static double smaller(double a, double b) { return a < b ? a : b; }

static bool has_outlier(const hki_replacement_lengths *l)
{
    const double reference = larger(l->usual, l->previous);
    return isinf(l->longest) || (reference >= 0 && l->longest > RATIO * reference);
}

static double recent(const hki_replacement_lengths *l) { return larger(l->longest, l->usual); }

static void add(hki_replacement_lengths *l, double length)
{
    const double shorter = smaller(length, l->longest);
    if (isfinite(shorter)) l->usual = larger(l->usual, shorter);
    l->longest = larger(l->longest, length);
}

static void next_interval(hki_replacement_lengths *l)
{
    const bool excluded = isinf(l->longest) || (has_outlier(l) && l->outliers < MAX_OUTLIERS);
    l->outliers += excluded;
    l->usual = larger(l->usual * decay, excluded ? UNKNOWN : l->longest);
    l->previous = l->longest;
    l->longest = UNKNOWN;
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
    return !isfinite(mean) ||
           (half_moved(old, now, n, 0) && half_moved(old, now, n, near_zero * mean));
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

static double distance(const double *old, const double *now, size_t n)
{
    double length = 0;
    bool finite = true;
    for (size_t i = 0; i < n; i++) {
        length += (old[i] - now[i]) * (old[i] - now[i]);
        finite = finite && isfinite(now[i]);
    }
    /* Training can make finite weights non-finite, but not the reverse. */
    return isfinite(length) ? sqrt(length) : finite ? HUGE_VAL : 0;
}

static double norm(const double *x, size_t n)
{
    double sum = 0;
    for (size_t i = 0; i < n; i++)
        sum += x[i] * x[i];
    return sqrt(sum);
}

static void conclude(hki_replacement *r)
{
    const double longest = larger(r->seen.first, r->seen.later), spread = longest / r->shortest;
    const bool has_gradients = r->count >= MIN_STEPS && r->shortest > 0 && isfinite(longest);
    r->seen.limit = has_gradients ? FIRST_RATIO * spread * spread * longest : HUGE_VAL;
    r->seen.replaced = r->is_certain || (r->step_is_large && has_outlier(&r->steps)) ||
                       (r->between_is_whole && has_outlier(&r->between) &&
                        r->between.longest > LOAD_RATIO * recent(&r->steps));
}

void hki_replacement_init(hki_replacement *r, bool resumed, unsigned marks, const double *start,
                          const double *now, size_t n)
{
    const double moved = distance(start, now, n);
    *r = (hki_replacement){.seen = {.load = marks & 2 ? moved : 0, .change = marks ? moved : 0},
                           .steps = {UNKNOWN, UNKNOWN, UNKNOWN, 0},
                           .between = {UNKNOWN, UNKNOWN, resumed ? UNKNOWN : 0, 0},
                           .shortest = HUGE_VAL,
                           .path = resumed ? moved : 0, /* steps are not saved */
                           .resumed = resumed,
                           .is_certain = marks & 1};
    conclude(r);
}

/* Records a change that is no part of a step. */
static void record_outside(hki_replacement *r, const double *old, const double *now, size_t n,
                           double next_step)
{
    const double change = distance(old, now, n);
    const double step = larger(larger(next_step, recent(&r->steps)), r->path / 2);
    const bool explained = change <= LOAD_RATIO * step || change < rounding * norm(now, n);
    const bool may_be_update = r->count && r->last <= 0; /* which the last step lacked */
    if (!explained && !may_be_update && changes_whole_parameter(old, now, n))
        r->seen.load = larger(r->seen.load, change);
}

/* Records the change from the end of the last step to the backward pass of the next. */
static void record_between(hki_replacement *r, const double *old, const double *now, size_t n,
                           double next_step)
{
    const double change = distance(old, now, n);
    record_outside(r, old, now, n, next_step);
    if (change > r->between.longest) r->between_is_whole = changes_whole_parameter(old, now, n);
    add(&r->between, change);
    r->is_certain |= change > 2 * next_step && is_large(old, now, n);
}

void hki_replacement_step(hki_replacement *r, bool announced, const double *old,
                          const double *backward, const double *now, size_t n)
{
    hki_replacement_evidence *seen = &r->seen;
    if (!announced && !backward) record_outside(r, old, now, n, 0);
    const double *before = backward ? backward : old, others = recent(&r->steps);
    double step = distance(before, now, n);
    seen->change = larger(seen->change, larger(step, distance(old, before, n)));
    /* Backward saw temporary weights, such as noisy or averaged ones, which are gone again. */
    if (backward && 2 * distance(old, now, n) < step) {
        before = old;
        step = distance(old, now, n);
    }
    if (step > r->steps.longest) r->step_is_large = is_large(before, now, n);
    const bool is_jump = r->count >= MIN_STEPS && others > 0 && step > JUMP_RATIO * others;
    if (is_jump && r->step_is_large && !backward) seen->load = larger(seen->load, step);
    /* A program that begins with an empty step accumulates gradients. Such steps say nothing. */
    if (!r->count) r->accumulates = step <= 0;
    if (step > 0 || !r->accumulates) add(&r->steps, step);
    if (backward) record_between(r, old, before, n, step);

    if (!r->count && !backward && !r->resumed && changes_whole_parameter(before, now, n))
        seen->first = step;
    else
        seen->later = larger(seen->later, step);
    if (r->count++ < MIN_STEPS) /* weight decay alone says nothing about gradients */
        r->shortest = only_decays(before, now, n) ? 0 : smaller(r->shortest, step);
    r->last = step;
    r->path += step;
    conclude(r);
}

void hki_replacement_next_interval(hki_replacement *r)
{
    next_interval(&r->steps);
    next_interval(&r->between);
    r->path = r->seen.load = 0;
    r->seen.change = isinf(r->seen.change) ? 0 : r->seen.change * decay;
    r->is_certain = false;
    conclude(r);
}

bool hki_replacement_find_partial_load(const hki_replacement_evidence *all, int ranks, int *loaded,
                                       int *kept)
{
    double later = 0;
    for (int r = 0; r < ranks; r++)
        later = larger(later, all[r].later);
    for (*loaded = 0; *loaded < ranks; ++*loaded) {
        const hki_replacement_evidence *own = &all[*loaded];
        const double load = larger(own->load, own->unrelated > 0 ? own->change : 0);
        const double first = own->first > later * FIRST_RATIO ? own->first : 0;
        for (*kept = 0; (load > 0 || first > 0) && *kept < ranks; ++*kept) {
            const hki_replacement_evidence *other = &all[*kept];
            /* A rank with fewer steps may have missed what all ranks do. */
            if (other == own || other->steps < own->steps) continue;
            const bool is_still = other->replaced <= 0 && LOAD_RATIO * other->change < load;
            if (is_still || other->limit < first) return true;
        }
    }
    return false;
}
