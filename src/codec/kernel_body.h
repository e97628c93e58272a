/* SPDX-License-Identifier: Apache-2.0
 *
 * The GPU kernel of one codec. It is compiled behind that codec's source file, with HKI_KERNEL set
 * to its name: to PTX by scripts/kernels, and for the CPU by the mock driver of the tests.
 *
 * A block of threads keeps one tile in shared memory. All threads move and add its elements. Then
 * each takes a row of whole codec blocks, and calls the codec's own function on it. So the bits are
 * those of exec/encoded.c. */
#include "codec/kernel.h"
#include "codec/values.h"

#ifndef HKI_KERNEL /* for a linter, which reads this file by itself */
#define HKI_KERNEL fp8
extern const hki_codec hki_codec_fp8;
#endif

#define JOIN(a, b) a##b
#define NAMED(prefix, name) JOIN(prefix, name)
#define CODEC NAMED(hki_codec_, HKI_KERNEL)

#ifdef __NVPTX__
#define SHARED __attribute__((address_space(3), loader_uninitialized))
#define THREAD ((uint32_t)__nvvm_read_ptx_sreg_tid_x())
#define THREADS HKI_KERNEL_THREADS
#define BLOCK_X ((uint32_t)__nvvm_read_ptx_sreg_ctaid_x())
#define BLOCK_Y ((uint32_t)__nvvm_read_ptx_sreg_ctaid_y())
#define SYNCHRONIZE() __syncthreads()
#define MEMORY(address, bytes) ((void *)(__attribute__((address_space(1))) void *)(address))
#else /* one thread runs a whole block */
extern _Thread_local uint32_t mock_block_x, mock_block_y;
void *mock_kernel_memory(uint64_t address, size_t bytes);
#define SHARED _Thread_local
#define THREAD 0U
#define THREADS 1U
#define BLOCK_X mock_block_x
#define BLOCK_Y mock_block_y
#define SYNCHRONIZE() ((void)0)
#define MEMORY mock_kernel_memory
#endif

#define EACH(i, n) for (uint32_t i = THREAD; (i) < (n); (i) += THREADS)

enum { LEAST_ROW = 128, PADDED_TILE = HKI_KERNEL_TILE + HKI_KERNEL_TILE / LEAST_ROW };

typedef struct kernel_tile {
    float sum[PADDED_TILE], other[PADDED_TILE];
    hki_any_u16 encoded[HKI_KERNEL_TILE];
} kernel_tile;
static SHARED kernel_tile shared_tile;

static inline uint32_t row_length(void) { return (uint32_t)hki_max(CODEC.block, LEAST_ROW); }

/* One element of padding puts the rows into different banks. */
static inline uint32_t padded(uint32_t i) { return i + i / row_length(); }

static inline uint32_t encoded_words(uint32_t n)
{
    return (uint32_t)hki_round_up(CODEC.bytes(n), HKI_KERNEL_ALIGNMENT) / sizeof(uint16_t);
}

static HKI_INLINED void convert(kernel_tile *t, float *values, uint32_t n, bool encodes)
{
    const uint32_t length = row_length();
    SYNCHRONIZE();
    EACH(row, (n + length - 1) / length)
    {
        uint8_t *bytes = (uint8_t *)t->encoded + row * CODEC.bytes(length);
        const size_t count = hki_min(length, n - row * length);
        if (encodes)
            CODEC.encode(bytes, values + padded(row * length), count);
        else
            CODEC.decode(values + padded(row * length), bytes, count);
    }
    SYNCHRONIZE();
}

static inline uint16_t narrow(hk_dtype dtype, float v)
{
    return dtype == HK_F16 ? f16_round(v) : bf16_round(v);
}

static inline float widen(hk_dtype dtype, uint16_t h)
{
    return dtype == HK_F16 ? f16_widen(h) : bf16_widen(h);
}

static inline float rounded(hk_dtype dtype, float v)
{
    return dtype == HK_F32 ? v : widen(dtype, narrow(dtype, v));
}

/* Returns the operand's elements [first, first + n). */
static inline void *locate(hki_kernel_operand x, hk_dtype dtype, uint32_t first, uint32_t n)
{
    const size_t size = dtype == HK_F32 ? sizeof(float) : sizeof(uint16_t);
    return MEMORY(x.address + (x.is_encoded ? CODEC.bytes(first) : first * size),
                  x.is_encoded ? encoded_words(n) * sizeof(uint16_t) : n * size);
}

static HKI_INLINED void load(kernel_tile *t, float *to, hki_kernel_operand x, hk_dtype dtype,
                             uint32_t first, uint32_t n)
{
    const void *from = locate(x, dtype, first, n);
    if (x.is_encoded) {
        EACH(i, encoded_words(n)) t->encoded[i] = ((const hki_any_u16 *)from)[i];
        convert(t, to, n, false);
        if (x.is_rounded) EACH(i, n) to[padded(i)] = rounded(dtype, to[padded(i)]);
    } else if (dtype == HK_F32) {
        EACH(i, n) to[padded(i)] = ((const hki_any_f32 *)from)[i];
    } else {
        EACH(i, n) to[padded(i)] = widen(dtype, ((const hki_any_u16 *)from)[i]);
    }
}

static HKI_INLINED void store_encoded(kernel_tile *t, hki_any_u16 *to, float *residual, uint32_t n)
{
    if (residual) EACH(i, n) t->sum[padded(i)] += residual[i];
    EACH(i, HKI_KERNEL_ALIGNMENT / sizeof(uint16_t)) t->encoded[encoded_words(n) - 1 - i] = 0;
    convert(t, t->sum, n, true);
    EACH(i, encoded_words(n)) to[i] = t->encoded[i];
    if (!residual) return;
    convert(t, t->other, n, false);
    EACH(i, n) residual[i] = hki_codec_residual(t->sum[padded(i)], t->other[padded(i)]);
}

void NAMED(hki_kernel_, HKI_KERNEL)(uint64_t table);
void NAMED(hki_kernel_, HKI_KERNEL)(uint64_t table)
{
    kernel_tile *t = (kernel_tile *)&shared_tile;
    const hki_kernel_step s = *(hki_kernel_step *)MEMORY(table + BLOCK_Y * sizeof s, sizeof s);
    const hki_kernel_operand *sources = MEMORY(s.sources, s.source_count * sizeof *sources);
    const uint32_t first = BLOCK_X * HKI_KERNEL_TILE;
    if (first >= s.count) return;
    const uint32_t n = (uint32_t)hki_min(s.count - first, HKI_KERNEL_TILE);
    for (uint32_t k = 0; k < s.source_count; k++) {
        load(t, k ? t->other : t->sum, sources[k], s.dtype, first, n);
        if (k) EACH(i, n) t->sum[padded(i)] += t->other[padded(i)];
    }
    void *to = locate(s.result, s.dtype, first, n);
    EACH(i, n)
    {
        const float v = float32(float_scaled(t->sum[padded(i)], s.factor));
        if (s.result.is_encoded)
            t->sum[padded(i)] = rounded(s.dtype, v);
        else if (s.dtype == HK_F32)
            ((hki_any_f32 *)to)[i] = v;
        else
            ((hki_any_u16 *)to)[i] = narrow(s.dtype, v);
    }
    if (!s.result.is_encoded) return;
    const uint64_t residual = s.residual + first * sizeof(float);
    store_encoded(t, to, s.residual ? MEMORY(residual, n * sizeof(float)) : NULL, n);
}
