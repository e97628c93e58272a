/* SPDX-License-Identifier: Apache-2.0
 *
 * Gradients in a wire format. What it loses on this rank stays in the residuals of the buckets, and
 * is added to the gradients of the next step. Parameters that are small, such as biases, matter
 * more than their bytes, so they travel exactly, in buckets of their own. */
#include "train/train.h"

#include "base/wire.h"
#include "codec/codec.h"

#include <stdio.h>

enum { SMALL = 1024, HEAD = 16, PLAIN_BITS = 64 };
#define MAGIC UINT64_C(0x31646975736572) /* "resuid1": the digit is the format version */

void hki_buckets_settle_wire(hk_buckets *b, const hk_buckets_config *c)
{
    if (!c->wire) return;
    const char *name = hki_wire_name(c->wire);
    snprintf(b->wire, sizeof b->wire, "%s", name ? name : c->wire);
    b->feedback = !c->no_feedback;
    b->wire_bits = strcmp(b->wire, "off") ? 0 : PLAIN_BITS;
    const hki_codec *codec = hki_codec_find(b->wire);
    if (codec) b->wire_bits = 8.0 * (double)codec->bytes(HKI_CODEC_PIECE) / HKI_CODEC_PIECE;
    for (size_t i = 0; i < b->n; i++)
        b->params[i].small = b->params[i].count < SMALL &&
                             hki_buckets_shorten(b, b->params[i].dtype);
}

bool hki_buckets_shorten(const hk_buckets *b, hk_dtype dtype)
{
    const size_t size = hk_dtype_size(dtype);
    return *b->wire && hki_dtype_is_float(dtype) && size <= sizeof(float) &&
           b->wire_bits < 8 * (double)size;
}

hk_status hki_buckets_check_wire(const hk_buckets *b)
{
    hk_options o = HK_OPTIONS_INIT;
    o.wire = b->wire;
    if (!*b->wire) return HK_OK;
    const hk_status status = hk_all_reduce(NULL, NULL, 0, HK_F32, b->op, b->comm, &o, NULL);
    return status ? hki_train_failed(b, status, "config.wire") : HK_OK;
}

/* The room between gradients is sent too. Formats do not keep its zeros beside other values, or
 * beside one that is not finite. */
static void clear_gaps(const hk_buckets *b, const hki_bucket *u)
{
    const size_t size = hk_dtype_size(u->dtype);
    for (size_t k = 0; k < u->n; k++) {
        const size_t i = u->list[k], from = b->layout.slots[i].offset / size + b->params[i].count,
                     to = hki_min(hki_round_up(from * size, HKI_LINE) / size, u->elements);
        memset(u->memory + from * size, 0, (to - from) * size);
        if (u->residual) memset(u->residual + from, 0, (to - from) * sizeof *u->residual);
    }
}

const hk_options *hki_buckets_options(const hk_buckets *b, const hki_bucket *u, hk_options *o)
{
    *o = (hk_options)HK_OPTIONS_INIT;
    o->wire = u->exact || b->uncompressed ? "off" : b->wire;
    o->residual = u->residual;
    if (!u->exact) clear_gaps(b, u);
    return *o->wire ? o : NULL;
}

/* ---- Checkpoints */

static size_t residual_bytes(const hki_bucket *u)
{
    return u->residual ? u->elements * sizeof *u->residual : 0;
}

/* What a state must have in common with the buckets that load it. */
static uint64_t kind(const hk_buckets *b)
{
    uint64_t h = hki_mix(hki_mix(b->ranks, b->rank), hki_redop_number(b->op));
    for (size_t i = 0; i < b->n; i++)
        h = hki_mix(hki_mix(h, b->params[i].count), b->layout.slots[i].bucket);
    for (size_t k = 0; k < b->layout.n; k++)
        h = hki_mix(h, residual_bytes(&b->layout.buckets[k]));
    return h;
}

HK_API size_t hk_buckets_state_bytes(const hk_buckets *b)
{
    size_t bytes = b ? HEAD : 0;
    for (size_t k = 0; b && k < b->layout.n; k++)
        bytes += residual_bytes(&b->layout.buckets[k]);
    return bytes;
}

/* The lock is held if this returns HK_OK. */
static hk_status begin(hk_buckets *b, const void *state, size_t bytes, const char *call)
{
    if (!b || !state)
        return hki_train_error(b, HK_INVALID, "%s: %s is NULL", call, b ? "state" : "b");
    const size_t wanted = hk_buckets_state_bytes(b);
    if (bytes != wanted)
        return hki_train_error(b, HK_INVALID,
                               "%s: bytes is %zu, but the state of these buckets has %zu: see "
                               "hk_buckets_state_bytes",
                               call, bytes, wanted);
    return hki_buckets_lock_idle(b, call);
}

HK_API hk_status hk_buckets_save(hk_buckets *b, void *state, size_t bytes)
{
    hk_status status = hki_train_host_only(b, "hk_buckets_save", "state", state);
    if (!status) status = begin(b, state, bytes, "hk_buckets_save");
    if (status) return status;
    uint8_t *at = state;
    hki_put64(at, MAGIC);
    hki_put64(at + 8, kind(b));
    at += HEAD;
    for (size_t k = 0; k < b->layout.n; k++) {
        const hki_bucket *u = &b->layout.buckets[k];
        if (u->residual) memcpy(at, u->residual, residual_bytes(u));
        at += residual_bytes(u);
    }
    pthread_mutex_unlock(&b->lock);
    return HK_OK;
}

HK_API hk_status hk_buckets_load(hk_buckets *b, const void *state, size_t bytes)
{
    hk_status status = hki_state_version_check(b, state, bytes, MAGIC, "hk_buckets_load");
    if (!status) status = begin(b, state, bytes, "hk_buckets_load");
    if (status) return status;
    const uint8_t *at = state;
    if (hki_get64(at) != MAGIC || hki_get64(at + 8) != kind(b))
        status = hki_train_error(
            b, HK_INVALID,
            "hk_buckets_load: this is no state of these buckets: load what this "
            "rank saved with the same parameters, settings and sizes");
    at += HEAD;
    for (size_t k = 0; !status && k < b->layout.n; k++) {
        const hki_bucket *u = &b->layout.buckets[k];
        if (u->residual) memcpy(u->residual, at, residual_bytes(u));
        at += residual_bytes(u);
    }
    b->loaded |= !status && bytes > HEAD;
    pthread_mutex_unlock(&b->lock);
    return status;
}
