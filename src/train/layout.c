/* SPDX-License-Identifier: Apache-2.0
 *
 * Decides which parameter is in which bucket.
 *
 * Parameters are taken in reverse order, because backward computes the gradients of the last layer
 * first. Each type has one open bucket, which takes parameters until it is full. Then it is closed.
 * A bucket is full when it holds bucket_bytes or more. So T bytes of D types make at most ceil(T /
 * bucket_bytes) + D buckets, however large the parameters are.
 *
 * The first parameters of the forward pass, up to first_bytes, get a bucket of their own. It starts
 * last, when backward has ended, and no computation hides its time.
 *
 * Buckets start in the order in which backward usually completes them: by their parameter with the
 * lowest number. Small parameters that a wire format leaves alone share one bucket for each type,
 * which starts after all others. */
#include "train/train.h"

#define NONE SIZE_MAX
#define BUCKET_BYTES ((size_t)4 << 20)
#define BUCKET_BYTES_LEAST ((size_t)512 << 10)
#define FIRST_BYTES ((size_t)1 << 20)

/* A sixteenth of all gradients: the first bucket is to leave early in backward, and the last but
 * one is to have time before its end. */
static size_t usual_bytes(const hk_buckets *b)
{
    size_t total = 0;
    for (size_t i = 0; i < b->n; i++)
        total += b->params[i].bytes;
    return hki_min(BUCKET_BYTES, hki_max(total / 16, BUCKET_BYTES_LEAST));
}

/* How many of the first parameters make the bucket launched last: at least one, of one type. */
static size_t first_parameters(const hk_buckets *b, size_t first_bytes)
{
    size_t m = 1, bytes = b->params[0].bytes;
    while (m < b->n && b->params[m].dtype == b->params[0].dtype &&
           b->params[m].bytes <= first_bytes - hki_min(bytes, first_bytes))
        bytes += b->params[m++].bytes;
    return m;
}

/* slots[i].bucket becomes a number of the bucket in the order of opening. Returns how many there
 * are. */
static size_t fill(const hk_buckets *b, hki_grad_slot *slots, size_t bucket_bytes,
                   size_t first_bytes)
{
    const size_t first = first_parameters(b, hki_min(first_bytes, bucket_bytes));
    size_t open[HK_DTYPES], filled[HK_DTYPES] = {0}, small[HK_DTYPES], n = 0, last = NONE;
    for (int t = 0; t < HK_DTYPES; t++)
        open[t] = small[t] = NONE;
    for (size_t i = b->n; i-- > 0;) {
        const hki_param *p = &b->params[i];
        if (p->small || i < first) {
            size_t *at = p->small ? &small[p->dtype] : &last;
            if (*at == NONE) *at = n++;
            slots[i].bucket = *at;
            continue;
        }
        if (p->bytes >= bucket_bytes) {
            slots[i].bucket = n++;
            continue;
        }
        if (open[p->dtype] == NONE) {
            open[p->dtype] = n++;
            filled[p->dtype] = 0;
        }
        slots[i].bucket = open[p->dtype];
        filled[p->dtype] += p->bytes;
        if (filled[p->dtype] >= bucket_bytes) open[p->dtype] = NONE;
    }
    return n;
}

/* From the order of opening to that of launches. scratch: one entry for each parameter, of which
 * there are as many as buckets, or more. */
static void number(const hk_buckets *b, hki_grad_slot *slots, size_t *scratch)
{
    size_t next = 0;
    for (size_t i = b->n; i-- > 0;)
        scratch[slots[i].bucket] = i; /* what remains is the lowest */
    for (int small = 0; small < 2; small++)
        for (size_t i = b->n; i-- > 0;)
            if (scratch[slots[i].bucket] == i && b->params[i].small == small)
                slots[i].offset = next++; /* known from here on as the bucket's lowest */
    for (size_t i = b->n; i-- > 0;)
        slots[i].bucket = slots[scratch[slots[i].bucket]].offset;
}

/* Offsets, lists and extents, bucket by bucket. */
static void lay_out(hki_bucket_layout *l, const hk_buckets *b)
{
    size_t at = 0;
    for (size_t i = 0; i < b->n; i++) {
        HKI_ASSERT(l->slots[i].bucket < l->n);
        l->buckets[l->slots[i].bucket].n++;
    }
    for (size_t k = 0; k < l->n; k++) {
        l->buckets[k].list = l->lists + at;
        at += l->buckets[k].n;
    }
    for (size_t i = b->n; i-- > 0;) {
        hki_bucket *u = &l->buckets[l->slots[i].bucket];
        const hki_param *p = &b->params[i];
        HKI_ASSERT(!u->elements || u->dtype == p->dtype);
        const size_t size = hk_dtype_size(p->dtype),
                     offset = hki_round_up(u->elements * size, HKI_LINE);
        l->lists[(size_t)(u->list - l->lists) + u->pending++] = i;
        l->slots[i].offset = offset;
        u->dtype = p->dtype;
        u->exact = *b->wire && (p->small || !hki_buckets_shorten(b, p->dtype));
        u->bytes += p->bytes;
        u->elements = offset / size + p->count;
    }
}

static bool find_memory(hki_bucket *u, const hk_buckets *b)
{
    const size_t bytes = hki_max(u->elements * hk_dtype_size(u->dtype), 1);
    void *memory;
    u->shared = hk_mem_alloc(b->comm, bytes, &memory) == HK_OK;
    u->memory = u->shared ? memory : hki_alloc(bytes);
    if (!b->feedback || u->exact) return u->memory != NULL;
    u->residual = hki_alloc(u->elements * sizeof *u->residual);
    if (b->allow_unused) u->backup = hki_alloc(u->elements * sizeof *u->backup);
    return u->memory && u->residual && (u->backup || !b->allow_unused);
}

/* A float's average of 0 and 1 is not 0; an integer's is, or its sum wraps. A wire format may round
 * it to 0. The communicator may have one that is not known here. So the bucket must travel exactly,
 * which costs more than an operation for the flag alone if the bucket is large. */
static bool takes_flag(const hk_buckets *b, const hki_bucket *last)
{
    return !b->allow_unused && hki_dtype_is_float(last->dtype) &&
           (last->exact || (!*b->wire && last->bytes <= FIRST_BYTES));
}

bool hki_bucket_layout_make(hki_bucket_layout *l, const hk_buckets *b, size_t bucket_bytes,
                            size_t first_bytes)
{
    if (!bucket_bytes) bucket_bytes = usual_bytes(b);
    if (!first_bytes) first_bytes = FIRST_BYTES;
    *l = (hki_bucket_layout){.bucket_bytes = bucket_bytes, .first_bytes = first_bytes};
    l->slots = hki_alloc(b->n * sizeof *l->slots);
    l->lists = hki_alloc(b->n * sizeof *l->lists);
    if (l->slots && l->lists) {
        const size_t n = fill(b, l->slots, bucket_bytes, first_bytes);
        number(b, l->slots, l->lists);
        l->buckets = hki_alloc(n * sizeof *l->buckets);
        l->n = l->buckets ? n : 0;
    }
    if (!l->n) {
        hki_bucket_layout_free(l, b->comm);
        return false;
    }
    lay_out(l, b);
    hki_bucket *last = &l->buckets[l->n - 1];
    const bool flagged = takes_flag(b, last);
    last->exact |= flagged;
    last->elements += flagged;
    for (size_t k = 0; k < l->n; k++)
        if (!find_memory(&l->buckets[k], b)) {
            hki_bucket_layout_free(l, b->comm);
            return false;
        }
    if (flagged) l->flag = last->memory + (last->elements - 1) * hk_dtype_size(last->dtype);
    return true;
}

void hki_bucket_layout_free(hki_bucket_layout *l, hk_comm *comm)
{
    for (size_t k = 0; k < l->n; k++) {
        if (l->buckets[k].shared)
            hk_mem_free(comm, l->buckets[k].memory);
        else
            hki_free(l->buckets[k].memory);
        hki_free(l->buckets[k].residual);
        hki_free(l->buckets[k].backup);
    }
    hki_free(l->buckets);
    hki_free(l->slots);
    hki_free(l->lists);
    *l = (hki_bucket_layout){0};
}
