/* SPDX-License-Identifier: Apache-2.0
 *
 * Local SGD (Stich, ICLR 2019, arXiv 1805.09767) and DiLoCo (Douillard et al. 2023, arXiv
 * 2311.08105).
 *
 * Every rank keeps the parameters of the last meeting, `start`. At a meeting gradient buckets add
 * up what each rank has moved away from it, and the outer optimizer moves `start` by the average.
 * All of this has the same bits on all ranks. Differences are sent rather than parameters because
 * they are small: rounding them loses less.
 *
 * `start` is f32 for 16-bit parameters. They are rounded from it, and the next difference counts
 * from the rounded ones, where the rank really began. So `start` adds up moves that are too small
 * for 16 bits. */
#include "base/wire.h"
#include "codec/codec.h"
#include "device/device.h"
#include "diag/log.h"
#include "kern/elem.h"
#include "train/replacement.h"
#include "train/train.h"

#include <inttypes.h>
#include <math.h>

enum { BLOCK = 256, HEAD = 32 };
enum { MIN_WEIGHTS = 256 };       /* fewer can seem unrelated to the old ones by chance */
enum { MARKS_SHIFT = 56 };        /* a saved `since` has the detector's marks in its top byte */
#define MAGIC 0x31646773636f6c68u /* "hlocsgd1": the digit is the format version */

typedef struct hki_outer {
    void *values; /* the program's */
    size_t count;
    hk_dtype dtype, kept; /* of values; of the outer optimizer's numbers */
    size_t offset;        /* in start and velocity */
} hki_outer;

/* What ranks say to each other when they meet. */
typedef struct hki_told {
    uint64_t steps, since, ended;
    uint64_t start_hash, values_hash, loaded_hash; /* of samples */
    hki_replacement_evidence evidence;
} hki_told;

struct hk_local_sgd {
    hk_comm *comm;
    hk_buckets *buckets; /* for the differences */
    hk_local_sgd_config config;
    hki_outer *params;
    hk_param *differences; /* for the creation of the buckets only */
    size_t n;
    uint8_t *start, *velocity; /* one piece of memory; velocity NULL: no momentum */
    size_t kept_bytes;         /* of each */
    hki_told *by_rank;
    uint64_t steps, since; /* until the last meeting, the same on all ranks; after it, here */
    hki_replacement replacement;
    hki_replacement_evidence *evidence; /* by rank */
    /* Samples, in one piece of memory: of `start`, after the last step, and the newest. */
    double *begin, *last, *now;
    size_t sampled;       /* elements of each */
    uint64_t loaded_hash; /* of weights that were saved between two synchronizations, or 0 */
    hki_location gpu;     /* of a parameter in managed or pinned memory */
    /* a meeting */
    bool detection_off;
    bool restart; /* weights were replaced: the buckets carry values, not differences */
    bool handed;  /* the buckets have the differences */
    bool all_ended;
    uint64_t active, most; /* ranks that made steps; the most steps of one */
};

/* ---- Numbers of any floating-point type, a block at a time */

static void get(double *to, const void *from, hk_dtype t, size_t at, size_t n)
{
    const float *const f = from;
    const double *const d = from;
    const uint16_t *const h = from;
    if (t == HK_F32)
        for (size_t i = 0; i < n; i++)
            to[i] = (double)f[at + i];
    else if (t == HK_F64)
        for (size_t i = 0; i < n; i++)
            to[i] = d[at + i];
    else if (t == HK_BF16)
        for (size_t i = 0; i < n; i++)
            to[i] = (double)bf16_widen(h[at + i]);
    else
        for (size_t i = 0; i < n; i++)
            to[i] = (double)f16_widen(h[at + i]);
}

static void put(void *to, const double *from, hk_dtype t, size_t at, size_t n)
{
    float *const f = to;
    double *const d = to;
    uint16_t *const h = to;
    if (t == HK_F32)
        for (size_t i = 0; i < n; i++)
            f[at + i] = (float)from[i];
    else if (t == HK_F64)
        for (size_t i = 0; i < n; i++)
            d[at + i] = from[i];
    else if (t == HK_BF16)
        for (size_t i = 0; i < n; i++)
            h[at + i] = bf16_round((float)from[i]);
    else
        for (size_t i = 0; i < n; i++)
            h[at + i] = f16_round((float)from[i]);
}

/* Where the rank began: start, rounded as the parameters are. */
static void get_begin(double *to, const hk_local_sgd *l, const hki_outer *p, size_t at, size_t n)
{
    uint16_t rounded[BLOCK];
    get(to, l->start + p->offset, p->kept, at, n);
    if (p->dtype == p->kept) return;
    put(rounded, to, p->dtype, 0, n);
    get(to, rounded, p->dtype, 0, n);
}

static void subtract(const hk_local_sgd *l, const hki_outer *p, void *difference)
{
    double begin[BLOCK], now[BLOCK];
    for (size_t at = 0, n; at < p->count; at += n) {
        n = hki_min(BLOCK, p->count - at);
        get_begin(begin, l, p, at, n);
        get(now, p->values, p->dtype, at, n);
        for (size_t i = 0; i < n; i++)
            begin[i] -= now[i];
        put(difference, begin, p->kept, at, n);
    }
}

/* The outer optimizer: torch.optim.SGD, whose gradient is the average difference. */
static void move(hk_local_sgd *l, const hki_outer *p, const void *sum)
{
    const bool warm = l->steps < l->config.warmup;
    const double share = 1.0 / (double)l->active, lr = warm ? 1 : l->config.lr,
                 momentum = l->config.momentum;
    double x[BLOCK], d[BLOCK], v[BLOCK];
    for (size_t at = 0, n; at < p->count; at += n) {
        n = hki_min(BLOCK, p->count - at);
        get(x, l->start + p->offset, p->kept, at, n);
        get(d, sum, p->kept, at, n);
        for (size_t i = 0; i < n; i++)
            d[i] *= share;
        if (l->velocity && !warm) {
            get(v, l->velocity + p->offset, p->kept, at, n);
            for (size_t i = 0; i < n; i++) {
                v[i] = momentum * v[i] + d[i];
                d[i] = l->config.nesterov ? d[i] + momentum * v[i] : v[i];
            }
            put(l->velocity + p->offset, v, p->kept, at, n);
        }
        for (size_t i = 0; i < n; i++)
            x[i] -= lr * d[i];
        put(l->start + p->offset, x, p->kept, at, n);
        get_begin(x, l, p, at, n);
        put(p->values, x, p->dtype, at, n);
    }
}

/* ---- Replaced weights */

/* Samples the parameters, or their values at the last synchronization. Returns `s`. */
static const double *sample(const hk_local_sgd *l, bool of_start, double *s)
{
    double *to = s;
    for (const hki_outer *p = l->params; p < l->params + l->n; p++)
        for (uint64_t k = 0; p->count && k < HKI_SAMPLE_PER_PARAM; k++) {
            const size_t at = k * 2654435761u % p->count; /* spreads over rows and columns */
            if (of_start)
                get_begin(to++, l, p, at, 1);
            else
                get(to++, p->values, p->dtype, at, 1);
        }
    return s;
}

static uint64_t hash_of(const hk_local_sgd *l, const double *s)
{
    return hki_hash_bytes(1, s, l->sampled * sizeof *s) | 1;
}

/* Covers all elements, since sparse updates can miss the sample. */
static uint64_t hash_of_values(const hk_local_sgd *l)
{
    uint64_t hash = 1;
    for (const hki_outer *p = l->params; p < l->params + l->n; p++)
        if (p->count) hash = hki_hash_bytes(hash, p->values, p->count * hk_dtype_size(p->dtype));
    return hash | 1;
}

static void start_interval(hk_local_sgd *l)
{
    sample(l, true, l->begin);
    sample(l, !l->since, l->last);
    l->loaded_hash = 0;
}

static void start_detection(hk_local_sgd *l, unsigned marks)
{
    start_interval(l);
    hki_replacement_init(&l->replacement, l->steps || l->since, marks, l->begin, l->last,
                             l->sampled);
    if (hash_of(l, l->last) != hash_of(l, l->begin) && !(marks & 1))
        l->loaded_hash = hash_of_values(l);
}

/* Makes `now` the sample after the last step. */
static void advance(hk_local_sgd *l) { memcpy(l->last, l->now, l->sampled * sizeof *l->last); }

/* Returns whether other weights of a similar size have taken the place of `start`. */
static bool is_unrelated(const hk_local_sgd *l)
{
    double a[BLOCK], b[BLOCK], old = 0, now = 0, common = 0;
    size_t count = 0;
    for (const hki_outer *p = l->params; p < l->params + l->n; count += p++->count)
        for (size_t at = 0, n; at < p->count; at += n) {
            n = hki_min(BLOCK, p->count - at);
            get_begin(a, l, p, at, n);
            get(b, p->values, p->dtype, at, n);
            for (size_t i = 0; i < n; i++) {
                old += a[i] * a[i];
                now += b[i] * b[i];
                common += a[i] * b[i];
            }
        }
    /* A step can overshoot zero, so the sign of `common` says nothing. */
    const bool is_orthogonal = 16 * common * common < old * (old < now ? old : now);
    return count >= MIN_WEIGHTS && is_orthogonal && now < 4 * old;
}

/* Records in `r` what has changed since the last step. */
static void observe_outside_of_step(const hk_local_sgd *l, hki_replacement *r)
{
    if (memcmp(l->last, sample(l, false, l->now), l->sampled * sizeof *l->last) != 0)
        hki_replacement_step(r, false, l->last, NULL, l->now, l->sampled);
}

/* A kernel may still be updating the parameters. */
static hk_status follow_stream(const hk_local_sgd *l, const char *call)
{
    char error[160];
    if (l->gpu.gpu == HKI_HOST || hki_device_synchronize(l->gpu, error)) return HK_OK;
    return hki_train_error(l->buckets, HK_SYSTEM, "%s: %s", call, error);
}

HK_API hk_status hk_local_sgd_detect_replacement(hk_local_sgd *l, int on)
{
    if (!l) return hki_train_error(NULL, HK_INVALID, "hk_local_sgd_detect_replacement: l is NULL");
    l->detection_off = !on;
    return HK_OK;
}

/* Writes this rank's term of the average over the active ranks. */
static void contribute(const hk_local_sgd *l, const hki_outer *p, void *term)
{
    double x[BLOCK] = {0};
    for (size_t at = 0, n; at < p->count; at += n) {
        n = hki_min(BLOCK, p->count - at);
        if (l->since) get(x, p->values, p->dtype, at, n);
        put(term, x, p->kept, at, n);
    }
}

/* Sets the parameter to the average and clears its momentum. */
static void restart(hk_local_sgd *l, const hki_outer *p, const void *sum)
{
    double x[BLOCK];
    for (size_t at = 0, n; at < p->count; at += n) {
        n = hki_min(BLOCK, p->count - at);
        get(x, sum, p->kept, at, n);
        for (size_t i = 0; i < n; i++)
            x[i] /= (double)l->active;
        put(l->start + p->offset, x, p->kept, at, n);
        put(p->values, x, p->dtype, at, n);
    }
    if (l->velocity) memset(l->velocity + p->offset, 0, p->count * hk_dtype_size(p->kept));
}

/* Returns whether any rank has reported replaced weights. Rank 0 logs it. */
static bool any_replaced(const hk_local_sgd *l)
{
    int count = 0, first = 0;
    for (int r = 0; r < hk_comm_ranks(l->comm); r++)
        if (l->evidence[r].replaced > 0 && !count++) first = r;
    if (count && !hk_comm_rank(l->comm))
        HKI_LOG(WARN, COLL, 0,
                "hk_local_sgd: the weights seem to have been replaced on %d of %d ranks (first: "
                "rank %d). Training restarts from the average of all ranks, without outer "
                "momentum. To restart from rank 0's weights, call hk_local_sgd_reset on all ranks "
                "after loading them. If this is part of training, call "
                "hk_local_sgd_detect_replacement(l, 0) on all ranks",
                count, hk_comm_ranks(l->comm), first);
    return count > 0;
}

/* ---- Meetings */

/* If a rank is missing, the likely reason is that it made fewer steps. */
static hk_status failed(const hk_local_sgd *l, hk_status status)
{
    const bool missing = status == HK_PEER_LEFT || status == HK_MISMATCH || status == HK_TIMEOUT;
    return hki_train_error(NULL, status, "hk_local_sgd: the meeting after step %" PRIu64 ": %s%s",
                           l->steps + l->since, hk_last_error(l->comm),
                           missing ? ". If ranks make different numbers of steps, call "
                                     "hk_local_sgd_finish on every rank after its last one"
                                   : "");
}

/* Fails, on all ranks alike, if the average would mix or lose weights that were loaded. */
static hk_status check_loads(hk_local_sgd *l)
{
    const hki_told *all = l->by_rank;
    const int ranks = hk_comm_ranks(l->comm);
    bool equal = true, same_state = ranks > 1 && all[0].loaded_hash;
    int loaded, kept;
    for (int r = 0; r < ranks; r++) {
        l->evidence[r] = all[r].evidence;
        equal &= all[r].values_hash == all[0].values_hash;
        same_state &= all[r].loaded_hash == all[0].loaded_hash;
    }
    /* Ranks that train on the same data do save the same state. */
    if (same_state && (!equal || all[0].values_hash == all[0].loaded_hash))
        return hki_train_error(l->buckets, HK_INVALID,
                               "hk_local_sgd: all ranks loaded the same state from between two "
                               "synchronizations, so the local steps of other ranks are lost: save "
                               "one for each rank. To continue from this state, call "
                               "hk_local_sgd_reset on all ranks");
    /* Before the end, all may have loaded the weights of one rank, which sees no change. */
    if ((equal && l->active && l->all_ended) ||
        !hki_replacement_find_partial_load(l->evidence, ranks, &loaded, &kept))
        return HK_OK;
    return hki_train_error(l->buckets, HK_INVALID,
                           "hk_local_sgd: the weights were replaced on rank %d but not on rank %d: "
                           "load them on rank 0, then call hk_local_sgd_reset on all ranks. If "
                           "this is part of training, call hk_local_sgd_detect_replacement(l, 0) "
                           "on all ranks",
                           loaded, kept);
}

/* All tell how far they are. */
static hk_status compare(hk_local_sgd *l, bool ended)
{
    hki_told *all = l->by_rank, *mine = &all[hk_comm_rank(l->comm)];
    *mine = (hki_told){.steps = l->steps, .since = l->since, .ended = ended};
    mine->start_hash = hash_of(l, l->begin);
    mine->values_hash = l->loaded_hash ? hash_of_values(l) : hash_of(l, sample(l, false, l->now));
    mine->evidence.change = mine->evidence.limit = HUGE_VAL;
    if (!l->detection_off) {
        mine->evidence = l->replacement.seen;
        mine->evidence.steps = (double)l->since;
        mine->evidence.unrelated = mine->evidence.replaced > 0 && is_unrelated(l);
        mine->loaded_hash = l->loaded_hash;
    }
    const hk_status status = hk_all_gather(mine, all, sizeof *all / 8, HK_U64, l->comm, NULL, NULL);
    if (status) return failed(l, status);
    l->active = l->most = 0;
    l->all_ended = true;
    for (int r = 0; r < hk_comm_ranks(l->comm); r++) {
        if (all[r].steps != all[0].steps)
            return hki_train_error(l->buckets, HK_INVALID,
                                   "hk_local_sgd: rank %d goes on from step %" PRIu64
                                   ", rank 0 from step %" PRIu64
                                   ": load the states of one checkpoint on all ranks, or none",
                                   r, all[r].steps, all[0].steps);
        if (all[r].start_hash != all[0].start_hash)
            return hki_train_error(l->buckets, HK_INVALID,
                                   "hk_local_sgd: rank %d goes on from other weights than rank 0: "
                                   "load the states of one checkpoint on all ranks, or none",
                                   r);
        l->active += all[r].since > 0;
        l->most = all[r].since > l->most ? all[r].since : l->most;
        l->all_ended &= all[r].ended != 0;
    }
    return check_loads(l);
}

/* If the buckets cannot start for want of memory, the next call goes on with them. */
static hk_status meet(hk_local_sgd *l, bool ended)
{
    if (!l->handed) {
        const hk_status status = compare(l, ended);
        if (status || !l->active) return status;
        l->restart = l->buckets->uncompressed = any_replaced(l);
        for (size_t i = l->n; i-- > 0;) { /* the order in which buckets start */
            (l->restart ? contribute : subtract)(l, &l->params[i],
                                                 hk_buckets_gradient(l->buckets, i));
            hk_buckets_ready(l->buckets, i); /* finish reports its failure */
        }
        l->handed = true;
    }
    const hk_status status = hk_buckets_finish(l->buckets);
    l->handed = status && !hk_breaks(status);
    if (status) return failed(l, status);
    for (size_t i = 0; i < l->n; i++)
        (l->restart ? restart : move)(l, &l->params[i], hk_buckets_gradient(l->buckets, i));
    l->steps += l->most;
    l->since = 0;
    hki_replacement_next_interval(&l->replacement);
    start_interval(l);
    return HK_OK;
}

HK_API hk_status hk_local_sgd_step(hk_local_sgd *l, int *met)
{
    if (met) *met = 0;
    if (!l) return hki_train_error(NULL, HK_INVALID, "hk_local_sgd_step: l is NULL");
    const uint64_t every = l->steps < l->config.warmup ? 1 : l->config.every;
    hk_status status = follow_stream(l, "hk_local_sgd_step");
    if (status) return status;
    if (l->since < every) { /* else a meeting has failed, and is still due */
        hki_replacement_step(&l->replacement, true, l->last, NULL, sample(l, false, l->now),
                                 l->sampled);
        advance(l);
        l->since++;
    }
    if (l->since < every) return HK_OK;
    status = meet(l, false);
    if (met) *met = !status;
    return status;
}

/* Ends: each round, a rank that has not called this function makes at least one step. */
HK_API hk_status hk_local_sgd_finish(hk_local_sgd *l)
{
    if (!l) return hki_train_error(NULL, HK_INVALID, "hk_local_sgd_finish: l is NULL");
    hk_status status = follow_stream(l, "hk_local_sgd_finish");
    if (status) return status;
    observe_outside_of_step(l, &l->replacement);
    advance(l);
    do {
        status = meet(l, true);
    } while (!status && !l->all_ended);
    return status;
}

/* ---- Creation */

static hk_status check_config(const hk_buckets *b, const hk_local_sgd_config *c)
{
    const char *wrong = NULL;
    if (!c)
        wrong = "config is NULL: start from HK_LOCAL_SGD_INIT, and set every";
    else if (c->size != sizeof *c)
        wrong = "config.size is wrong: start from HK_LOCAL_SGD_INIT";
    else if (!c->every)
        wrong = "config.every is 0: set the number of steps between two meetings";
    else if (!(c->lr > 0 && isfinite(c->lr)))
        wrong = "config.lr must be greater than 0: 1 is the plain average";
    else if (!(c->momentum >= 0 && c->momentum < 1))
        wrong = "config.momentum must be at least 0 and less than 1";
    return wrong ? hki_train_error(b, HK_INVALID, "hk_local_sgd_create: %s", wrong) : HK_OK;
}

static hk_status check_params(const hk_buckets *b, const hk_param *params, void *const *values,
                              size_t n)
{
    if (!params || !values || !n)
        return hki_train_error(b, HK_INVALID, "hk_local_sgd_create: %s",
                               !params   ? "params is NULL"
                               : !values ? "values is NULL: give the address of each parameter"
                                         : "n is 0: give at least one parameter");
    for (size_t i = 0; i < n; i++) {
        const char *name = params[i].name ? params[i].name : "";
        if ((unsigned)params[i].dtype >= HK_DTYPES || !hki_dtype_is_float(params[i].dtype))
            return hki_train_error(b, HK_INVALID,
                                   "hk_local_sgd_create: parameter %zu '%.80s' has no "
                                   "floating-point type: leave it out",
                                   i, name);
        if (!values[i] && params[i].count)
            return hki_train_error(b, HK_INVALID,
                                   "hk_local_sgd_create: values[%zu] of parameter '%.80s' is NULL",
                                   i, name);
        if (params[i].count > SIZE_MAX / 64 / n)
            return hki_train_error(b, HK_INVALID,
                                   "hk_local_sgd_create: parameter %zu '%.80s' of %zu elements "
                                   "exceeds the address space",
                                   i, name, params[i].count);
        const hk_status status = hki_train_host_only(b, "hk_local_sgd_create", "a parameter",
                                                     params[i].count ? values[i] : NULL);
        if (status) return status;
    }
    return HK_OK;
}

static hk_status fill_in(hk_local_sgd *l, const hk_param *params, void *const *values, size_t n)
{
    l->n = n;
    l->params = hki_alloc(n * sizeof *l->params);
    l->differences = hki_alloc(n * sizeof *l->differences);
    l->by_rank = hki_alloc((size_t)hk_comm_ranks(l->comm) * sizeof *l->by_rank);
    l->evidence = hki_alloc((size_t)hk_comm_ranks(l->comm) * sizeof *l->evidence);
    l->begin = hki_alloc(3 * n * HKI_SAMPLE_PER_PARAM * sizeof *l->begin);
    if (!l->params || !l->differences || !l->by_rank || !l->evidence || !l->begin)
        return HK_NO_MEMORY;
    l->last = l->begin + n * HKI_SAMPLE_PER_PARAM;
    l->now = l->last + n * HKI_SAMPLE_PER_PARAM;
    l->gpu.gpu = HKI_HOST;
    hki_device device = {0};
    for (size_t i = 0; i < n; i++) {
        const hk_dtype kept = params[i].dtype == HK_F64 ? HK_F64 : HK_F32;
        l->params[i] = (hki_outer){values[i], params[i].count, params[i].dtype, kept,
                                   l->kept_bytes};
        l->differences[i] = (hk_param){params[i].count, kept, params[i].name};
        l->sampled += params[i].count ? HKI_SAMPLE_PER_PARAM : 0;
        if (params[i].count && l->gpu.gpu == HKI_HOST)
            l->gpu = hki_device_locate(&device, values[i]);
        l->kept_bytes += hki_round_up(params[i].count * hk_dtype_size(kept), HKI_LINE);
    }
    const bool momentum = l->config.momentum > 0;
    l->start = hki_alloc(l->kept_bytes * (momentum ? 2 : 1));
    if (l->start && momentum) l->velocity = l->start + l->kept_bytes;
    return l->start ? HK_OK : HK_NO_MEMORY;
}

/* Do all ranks come with the same settings and without a failure? `status` is this rank's own.
 * Needs no memory, as that may be what is missing. */
static hk_status agree(const hk_buckets *b, const hk_local_sgd_config *c, hk_status status)
{
    static const char *const names[] = {"every", "warmup", "lr", "momentum", "nesterov", "wire"};
    enum { N = HKI_COUNT(names) };
    const char *known = hki_wire_name(c->wire), *name = known ? known : c->wire;
    const double wire = name ? (double)(hki_hash_bytes(1, name, strlen(name)) >> 32) + 1 : 0;
    const double mine[N] = {(double)c->every, (double)c->warmup, c->lr,
                            c->momentum,      c->nesterov != 0,  wire};
    double least[2 + 2 * N] = {status, status ? b->rank : b->ranks};
    for (int i = 0; i < N; i++) {
        least[2 + i] = mine[i];
        least[2 + N + i] = -mine[i];
    }
    const hk_status sent = hk_all_reduce(least, least, HKI_COUNT(least), HK_F64, HK_MIN, b->comm,
                                         NULL, NULL);
    if (status) return status;
    if (sent) return hki_train_failed(b, sent, "hk_local_sgd_create");
    if (least[0] < 0)
        return hki_train_error(b, (hk_status)least[0],
                               "hk_local_sgd_create failed on rank %g (%s): see its own message",
                               least[1], hk_status_name((hk_status)least[0]));
    if (least[2 + N - 1] != -least[2 + 2 * N - 1])
        return hki_train_error(b, HK_INVALID,
                               "hk_local_sgd_create: config.wire differs between ranks: all ranks "
                               "must have the same settings");
    for (int i = 0; i < N - 1; i++)
        if (least[2 + i] != -least[2 + N + i])
            return hki_train_error(b, HK_INVALID,
                                   "hk_local_sgd_create: config.%s is %g on one rank and %g on "
                                   "another: all ranks must have the same settings",
                                   names[i], least[2 + i], -least[2 + N + i]);
    return HK_OK;
}

/* In each meeting all differences are marked, so none is unused. */
static hk_status make_buckets(hk_local_sgd *l)
{
    hk_buckets_config config = HK_BUCKETS_INIT;
    config.op = HK_SUM;
    config.allow_unused = 1;
    config.wire = l->config.wire;
    config.no_feedback = 1;
    const hk_status status = hk_buckets_create(l->comm, l->differences, l->n, &config, &l->buckets);
    hki_free(l->differences);
    l->differences = NULL;
    l->config.wire = NULL; /* the caller's; the buckets have a copy */
    return status;
}

static hk_status begin_alike(hk_local_sgd *l, const char *call)
{
    double x[BLOCK];
    for (size_t i = 0; i < l->n; i++) {
        const hki_outer *p = &l->params[i];
        const hk_status status = hk_broadcast(p->values, p->values, p->count, p->dtype, 0, l->comm,
                                              NULL, NULL);
        if (status) return hki_train_failed(l->buckets, status, call);
        for (size_t at = 0, n; at < p->count; at += n) {
            n = hki_min(BLOCK, p->count - at);
            get(x, p->values, p->dtype, at, n);
            put(l->start + p->offset, x, p->kept, at, n);
        }
    }
    if (l->velocity) memset(l->velocity, 0, l->kept_bytes);
    l->since = 0;
    start_detection(l, 0);
    return HK_OK;
}

HK_API hk_status hk_local_sgd_reset(hk_local_sgd *l)
{
    if (!l) return hki_train_error(NULL, HK_INVALID, "hk_local_sgd_reset: l is NULL");
    if (l->handed)
        return hki_train_error(l->buckets, HK_INVALID,
                               "hk_local_sgd_reset: a synchronization has begun: end it first, by "
                               "calling hk_local_sgd_step again");
    return begin_alike(l, "hk_local_sgd_reset");
}

HK_API hk_status hk_local_sgd_create(hk_comm *comm, const hk_param *params, void *const *values,
                                     size_t n, const hk_local_sgd_config *config, hk_local_sgd **l)
{
    if (l) *l = NULL;
    if (!comm)
        return hki_train_error(NULL, HK_INVALID,
                               "hk_local_sgd_create: comm is NULL: create a communicator first");
    const hk_buckets anyone = {.comm = comm,
                               .rank = (uint32_t)hk_comm_rank(comm),
                               .ranks = (uint32_t)hk_comm_ranks(comm)};
    hk_local_sgd *made = hki_alloc(sizeof *made);
    hk_status status = l ? check_config(&anyone, config)
                         : hki_train_error(&anyone, HK_INVALID, "hk_local_sgd_create: l is NULL");
    if (!status) status = check_params(&anyone, params, values, n);
    if (!status) {
        if (made) {
            made->comm = comm;
            made->config = *config;
        }
        if (!made || fill_in(made, params, values, n))
            status = hki_train_error(&anyone, HK_NO_MEMORY,
                                     "hk_local_sgd_create: no memory for %zu parameters", n);
    }
    static const hk_local_sgd_config none = HK_LOCAL_SGD_INIT;
    status = agree(&anyone, status ? &none : config, status);
    if (!status) status = make_buckets(made);
    if (!status) status = begin_alike(made, "hk_local_sgd_create");
    if (status) {
        hk_local_sgd_free(made);
        return status;
    }
    *l = made;
    return HK_OK;
}

HK_API hk_status hk_local_sgd_free(hk_local_sgd *l)
{
    if (!l) return HK_OK;
    const hk_status status = hk_buckets_free(l->buckets);
    if (status && !hk_breaks(status)) return status; /* in a callback: not freed */
    hki_free(l->params);
    hki_free(l->differences);
    hki_free(l->by_rank);
    hki_free(l->evidence);
    hki_free(l->begin);
    hki_free(l->start);
    hki_free(l);
    return status;
}

/* ---- The state: a head of four numbers, start and velocity, then the values of each parameter */

static size_t value_bytes(const hki_outer *p) { return p->count * hk_dtype_size(p->dtype); }

static size_t outer_bytes(const hk_local_sgd *l) { return l->kept_bytes * (l->velocity ? 2 : 1); }

/* Which parameters they are. */
static uint64_t kind(const hk_local_sgd *l)
{
    uint64_t h = l->velocity != NULL;
    for (size_t i = 0; i < l->n; i++)
        h = hki_mix(hki_mix(h, l->params[i].count), (uint64_t)l->params[i].dtype);
    return h;
}

HK_API size_t hk_local_sgd_state_bytes(const hk_local_sgd *l)
{
    if (!l) return 0;
    size_t bytes = HEAD + outer_bytes(l);
    for (size_t i = 0; i < l->n; i++)
        bytes += value_bytes(&l->params[i]);
    return bytes;
}

static hk_status check_state(const hk_local_sgd *l, const void *state, size_t bytes,
                             const char *call)
{
    if (!l || !state)
        return hki_train_error(NULL, HK_INVALID, "%s: %s is NULL", call, l ? "state" : "l");
    if (bytes != hk_local_sgd_state_bytes(l))
        return hki_train_error(l->buckets, HK_INVALID,
                               "%s: bytes is %zu, but the state of these parameters has %zu: see "
                               "hk_local_sgd_state_bytes",
                               call, bytes, hk_local_sgd_state_bytes(l));
    return follow_stream(l, call);
}

HK_API hk_status hk_local_sgd_save(const hk_local_sgd *l, void *state, size_t bytes)
{
    hk_status status = check_state(l, state, bytes, "hk_local_sgd_save");
    if (!status) status = hki_train_host_only(l->buckets, "hk_local_sgd_save", "state", state);
    if (status) return status;
    hki_replacement r = l->replacement;
    if (l->since) observe_outside_of_step(l, &r);
    const uint64_t marks = l->since && !l->detection_off
                               ? (r.seen.replaced > 0) + 2u * (r.seen.load > 0)
                               : 0;
    uint8_t *at = state;
    hki_put64(at, MAGIC);
    hki_put64(at + 8, kind(l));
    hki_put64(at + 16, l->steps);
    hki_put64(at + 24, l->since | marks << MARKS_SHIFT);
    memcpy(at += HEAD, l->start, outer_bytes(l));
    at += outer_bytes(l);
    for (size_t i = 0; i < l->n; at += value_bytes(&l->params[i++]))
        if (l->params[i].count) memcpy(at, l->params[i].values, value_bytes(&l->params[i]));
    return HK_OK;
}

HK_API hk_status hk_local_sgd_load(hk_local_sgd *l, const void *state, size_t bytes)
{
    hk_status status = hki_state_version_check(l ? l->buckets : NULL, state, bytes, MAGIC,
                                               "hk_local_sgd_load");
    if (!status) status = check_state(l, state, bytes, "hk_local_sgd_load");
    if (status) return status;
    const uint8_t *at = state;
    if (l->handed)
        return hki_train_error(l->buckets, HK_INVALID,
                               "hk_local_sgd_load: a meeting has begun: end it first, by calling "
                               "hk_local_sgd_step again");
    if (hki_get64(at) != MAGIC || hki_get64(at + 8) != kind(l))
        return hki_train_error(l->buckets, HK_INVALID,
                               "hk_local_sgd_load: this is no state of these parameters: load what "
                               "hk_local_sgd_save wrote for the same list");
    l->steps = hki_get64(at + 16);
    const uint64_t marks = hki_get64(at + 24) >> MARKS_SHIFT;
    l->since = hki_get64(at + 24) - (marks << MARKS_SHIFT);
    memcpy(l->start, at += HEAD, outer_bytes(l));
    at += outer_bytes(l);
    for (size_t i = 0; i < l->n; at += value_bytes(&l->params[i++]))
        if (l->params[i].count) memcpy(l->params[i].values, at, value_bytes(&l->params[i]));
    start_detection(l, (unsigned)marks);
    return HK_OK;
}
