/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/call.h"

#include "base/value.h"

#define ROW(NAME, name, ...) [HKI_##NAME] = {#name, __VA_ARGS__},
const hki_op_row hki_ops[HKI_OPS] = {
    [HKI_SEND] = {"send"}, [HKI_RECV] = {"recv"}, [HKI_GROUP] = {"group"}, HKI_OPERATIONS(ROW)};

#define NUMBER(NAME, ...) HKI_##NAME,
const hki_op hki_collectives[] = {HKI_OPERATIONS(NUMBER) HKI_OPS};

const char *hki_op_name(hki_op op) { return (unsigned)op < HKI_OPS ? hki_ops[op].name : "?"; }

bool hki_op_parse(const char *name, hki_op *op)
{
    for (unsigned i = 0; i < HKI_OPS; i++)
        if (hki_name_is(name, hki_ops[i].name)) {
            *op = (hki_op)i;
            return true;
        }
    return false;
}

static bool has(const hki_call *c, hki_side side) { return !side.on_root || c->rank == c->root; }
bool hki_has_in(const hki_call *c) { return has(c, hki_ops[c->op].in); }
bool hki_has_out(const hki_call *c) { return has(c, hki_ops[c->op].out) && hki_reduced_ranks(c); }

uint32_t hki_own_block(const hki_call *c) { return hki_op_rooted(c->op) ? c->root : c->rank; }

static uint32_t blocks(const hki_call *c, hki_side side)
{
    if (side.is == HKI_VECTOR && c->parts) return c->parts;
    return side.is == HKI_NOTHING ? 0 : side.is == HKI_BLOCK ? 1 : c->ranks;
}
uint32_t hki_in_blocks(const hki_call *c) { return blocks(c, hki_ops[c->op].in); }
uint32_t hki_out_blocks(const hki_call *c) { return blocks(c, hki_ops[c->op].out); }

/* Bytes up to the end of the last of n blocks. */
static inline size_t extent(const hki_call *c, uint32_t n, const size_t *counts,
                            const size_t *displs)
{
    size_t end = 0, packed = 0, bytes;
    for (uint32_t b = 0; b < n; b++) {
        const size_t len = counts ? counts[b] : c->count, off = displs ? displs[b] : packed;
        size_t stop;
        if (__builtin_add_overflow(off, len, &stop) || __builtin_add_overflow(packed, len, &packed))
            return SIZE_MAX;
        if (len) end = hki_max(end, stop);
    }
    return __builtin_mul_overflow(end, hki_dtype_size(c->dtype), &bytes) || bytes > SIZE_MAX / 2
               ? SIZE_MAX
               : bytes;
}

static inline size_t side_bytes(const hki_call *c, hki_side side, const size_t *counts,
                         const size_t *displs)
{
    const size_t *const agreed = hki_agreed_counts(c);
    if (!has(c, side) || side.is == HKI_NOTHING) return 0;
    if (side.is == HKI_BLOCKS) return extent(c, c->ranks, counts, c->scattered ? NULL : displs);
    return extent(c, 1, agreed ? agreed + c->rank : NULL, NULL);
}
size_t hki_in_bytes(const hki_call *c)
{
    return side_bytes(c, hki_ops[c->op].in, c->in_counts, c->in_displs);
}
size_t hki_out_bytes(const hki_call *c)
{
    if (!hki_reduced_ranks(c)) return 0;
    return side_bytes(c, hki_ops[c->op].out, c->out_counts, c->out_displs);
}

size_t hki_own_offset(const hki_call *c)
{
    const hki_extent in = hki_ops[c->op].in.is, out = hki_ops[c->op].out.is;
    const size_t *displs = in == HKI_BLOCKS ? c->in_displs : c->out_displs;
    if (in == out) return 0;
    if (displs) return displs[c->rank] * hki_dtype_size(c->dtype);
    return extent(c, c->rank, in == HKI_BLOCKS ? c->in_counts : c->out_counts, NULL);
}

/* Part i of `count` elements cut in P parts. */
static void part(size_t count, uint32_t P, size_t elem_bytes, uint32_t i, size_t *off, size_t *len)
{
    HKI_DEBUG_ASSERT(i < P && elem_bytes);
    if (count % P == 0) {
        *len = count / P;
        *off = i * *len;
        return;
    }
    /* Whole 64-byte units are divided evenly, the first parts one more; what is left over goes to
     * the last part. */
    const size_t unit = HKI_LINE / elem_bytes, units = count / unit, each = units / P,
                 more = units % P;
    *off = (i * each + hki_min(i, more)) * unit;
    *len = i + 1 < P ? (each + (i < more)) * unit : count - *off;
}

static void subpart(const hki_call *c, uint32_t i, size_t *off, size_t *len)
{
    const size_t elem_bytes = hki_dtype_size(c->dtype);
    size_t first, count;
    part(c->count, c->parts / c->subparts, elem_bytes, i / c->subparts, &first, &count);
    part(count, c->subparts, elem_bytes, i % c->subparts, off, len);
    *off += first;
}

static inline size_t layout(const hki_call *c, hki_side side, const size_t *counts,
                            const size_t *displs, uint32_t n, size_t *off, size_t *len)
{
    size_t packed = 0, longest = 0;
    if (n == 1 && side.is != HKI_BLOCKS) { /* at the start of its buffer */
        const size_t *const agreed = hki_agreed_counts(c);
        off[0] = 0;
        return len[0] = agreed ? agreed[c->rank] : c->count;
    }
    for (uint32_t b = 0; b < n; b++) {
        if (side.is == HKI_VECTOR && HKI_UNLIKELY(c->subparts > 1)) {
            subpart(c, b, &off[b], &len[b]);
        } else if (side.is == HKI_VECTOR) {
            part(c->count, n, hki_dtype_size(c->dtype), b, &off[b], &len[b]);
        } else {
            len[b] = counts ? counts[b] : side.counted ? 0 : c->count; /* 0: only the root knows */
            off[b] = displs ? displs[b] : packed;
            packed += len[b];
        }
        longest = hki_max(longest, len[b]);
    }
    return longest;
}
size_t hki_in_layout(const hki_call *c, uint32_t n, size_t *off, size_t *len)
{
    return layout(c, hki_ops[c->op].in, c->in_counts, c->in_displs, n, off, len);
}
size_t hki_out_layout(const hki_call *c, uint32_t n, size_t *off, size_t *len)
{
    return layout(c, hki_ops[c->op].out, c->out_counts, c->out_displs, n, off, len);
}

const char *hki_call_codec_objection(const hki_call *c, const hki_codec *codec)
{
    const size_t elem = hki_dtype_size(c->dtype);
    if (c->op != HKI_ALL_REDUCE && c->op != HKI_REDUCE_SCATTER && c->op != HKI_REDUCE)
        return "only all_reduce, reduce_scatter and reduce can use one";
    if (c->red.op != HKI_SUM) return "only sums and averages can use one";
    if (!hki_dtype_is_float(c->dtype) || elem > sizeof(float))
        return "only f32, f16 and bf16 can use one";
    if (codec->bytes(HKI_CODEC_PIECE) >= HKI_CODEC_PIECE * elem)
        return "it takes as many bytes as the elements themselves";
    return NULL;
}

bool hki_call_depends_on_order(const hki_call *c)
{
    if (c->codec) return true;
    if (!hki_op_reduces(c->op) || c->ranks <= 2) return false;
    if (c->red.op == HKI_USER) return true;
    return hki_dtype_is_float(c->dtype) && c->red.op != HKI_MIN && c->red.op != HKI_MAX;
}
