/* SPDX-License-Identifier: Apache-2.0
 *
 * All code that reads or writes the elements of buffers: fold (reduce) and copy.
 *
 * A fold converts each source to the accumulator type: f32 for f16 and bf16; for integer AVG
 * 64-bit, and 128-bit for 64-bit types; otherwise the type itself. It combines the sources in list
 * order, scales, rounds once and stores. It works block by block, and reads all sources of a block
 * before it writes any destination. So a destination may be one of the sources (the same address),
 * but must not overlap them in any other way.
 *
 * Without scaling it stores a partial result in the element type: f16 and bf16 are rounded, and
 * integers wrap around. So integer AVG of partial results is right only if these did not wrap. One
 * source without scaling is copied bit for bit.
 *
 * If combining or scaling gives NaN, it is the canonical quiet NaN (0x7e00, 0x7fc0, 0x7fc00000,
 * 0x7ff8 << 48). MIN and MAX return NaN if an operand is NaN, and take -0 as less than +0. So no
 * bit of a result depends on the order of two operands.
 *
 * Each instruction set is one file that defines `const hki_isa hki_isa_<stem>`. The reference
 * (isa_ref.c) is plain C. Every other file must give the same bits, or leave its entry NULL so that
 * the reference is used. hki_kern_init chooses the entries once for each process. HOCKET_ISA forces
 * one by name.
 *
 * hki_fold_by sets the floating-point environment to round-to-nearest without FTZ and DAZ, and
 * restores it at the end.
 *
 * Any thread may call these functions. They take no lock, allocate nothing and keep no pointer.
 *
 * Guard a new isa_NAME.c by feature macros, and set its compiler flags in cmake/library.cmake.
 * fold_body.h generates its table from vector loads, stores and operators; HKI_OWN_TYPES
 * restricts that to some types. kern_test requires the reference's bits, also for NaNs and
 * subnormals. So do not use fused multiply-add, or change the floating-point mode, which
 * hki_fold_by sets. */
#ifndef HKI_KERN_H
#define HKI_KERN_H

#include "base/base.h"

#define HKI_FOLD_MAX_DST 4 /* destinations of one fold */

/* dst[0..ndst) = fold of src[0..nsrc), `count` elements; nsrc >= 1, ndst >= 1. apply_scaling: also
 * do r->scaling. */
typedef void (*hki_fold_fn)(void *const *dst, unsigned ndst, const void *const *src, unsigned nsrc,
                            size_t count, const hki_reduction *r, bool apply_scaling);
/* memcpy's contract (no overlap), own loops. */
typedef void (*hki_copy_fn)(void *dst, const void *src, size_t bytes);

typedef struct hki_isa {
    const char *name;                      /* "ref", "avx2", ...: HOCKET_ISA's value */
    int rank;                              /* the usable one with the highest rank is taken */
    bool (*usable)(void);                  /* does this CPU have it? */
    hki_fold_fn fold[HK_DTYPES][HKI_ROPS]; /* NULL: the reference's */
    hki_copy_fn copy;                      /* NULL: the reference's */
    hki_copy_fn stream; /* a copy that leaves no line of dst in the caches; NULL: copy */
    bool converts;      /* hki_convert takes the form for this instruction set */
    const struct hki_isa *base; /* if not NULL, it has the copies, conversions and missing folds */
} hki_isa;

/* Every registered instruction set, NULL-terminated (generated at build time). */
extern const hki_isa *const hki_isas[];

/* Chooses. `force`: a name or NULL for the best. Returns the name in use, or NULL if `force` is
 * unknown or unusable (nothing changes then). Safe to call more than once, from several threads. */
const char *hki_kern_init(const char *force);
const char *hki_kern_isa(void);
/* Returns whether the chosen instruction set includes AVX2 or NEON. */
bool hki_kern_has_vectors(void);

/* Is (dtype, op, scaling) defined at all? BAND, BOR, BXOR: integers; HKI_SCALE_FACTOR: floats;
 * everything else is. */
bool hki_fold_supported(hk_dtype dtype, const hki_reduction *r);

/* The same for one destination, two sources or more and up to HKI_FEW elements: scalar, a matter of
 * instructions. */
typedef void (*hki_few_fn)(void *dst, const void *const *src, unsigned nsrc, size_t count,
                           const hki_reduction *r, bool apply_scaling);
#define HKI_FEW 8

/* A fold looked up once for many calls. */
typedef struct hki_folder {
    hki_fold_fn fn;
    hki_few_fn few; /* NULL: there is none for this reduction */
    bool floats;    /* needs the floating-point environment looked after */
} hki_folder;

/* Is the floating-point environment of this thread what folds need? */
static inline bool hki_fp_plain(void)
{
#if defined(__x86_64__)
    return (__builtin_ia32_stmxcsr() & ~0x3fu) == 0x1f80u; /* sticky flags are no setting */
#elif defined(__aarch64__)
    uint64_t settings;
    __asm__ volatile("mrs %0, fpcr" : "=r"(settings));
    return !settings;
#else
    return false;
#endif
}

/* Sets that environment, and returns the previous one. */
uint64_t hki_fp_reset(void);
void hki_fp_restore(uint64_t);

/* hki_fold_supported must be true. */
hki_folder hki_fold_find(hk_dtype dtype, const hki_reduction *r);
void hki_fold_by(hki_folder, void *const *dst, unsigned ndst, const void *const *src, unsigned nsrc,
                 size_t count, const hki_reduction *r, bool apply_scaling);
void hki_copy(void *dst, const void *src, size_t bytes);
#define HKI_LONG_COPY 1024 /* bytes below which memcpy is as good */
static inline void hki_copy_any(void *dst, const void *src, size_t bytes)
{
    if (bytes <= HKI_LINE)
        hki_copy_small(dst, src, bytes);
    else if (bytes < HKI_LONG_COPY)
        memcpy(dst, src, bytes);
    else
        hki_copy(dst, src, bytes);
}

/* How a copy writes memory that another CPU reads next. Which is fastest depends on the CPUs. */
typedef enum hki_stores {
    HKI_VECTOR_STORES, /* hki_copy, which prefetches for write */
    HKI_STRING_STORES, /* `rep movsb`, which overwrites cache lines without fetching them */
    HKI_STREAMING_STORES
} hki_stores;
/* Returns false if these are vector stores here. */
bool hki_copy_has(hki_stores);
void hki_copy_by(hki_stores, void *dst, const void *src, size_t bytes);

/* The same for destinations that nobody reads soon: their old lines are not fetched and their new
 * ones push nothing out of the caches. Slower than the plain forms unless they are larger than the
 * caches. `cached`: a destination to be written the plain way, or NULL; any number of `streamed`
 * ones. elem_bytes: of dtype. Everything is visible to other cores before a later store with
 * release order is. */
void hki_fold_streaming(hki_folder, size_t elem_bytes, void *cached, void *const *streamed,
                        unsigned nstreamed, const void *const *src, unsigned nsrc, size_t count,
                        const hki_reduction *r, bool apply_scaling);
HKI_EXPORT void hki_copy_streaming(void *dst, const void *src, size_t bytes);
/* Streams a header of less than a cache line and at least a line of payload to the start of a line.
 * It overwrites the rest of the last line, since a partial line would have to be fetched. */
void hki_copy_streaming_message(void *dst, const void *header, size_t header_bytes,
                                const void *payload, size_t bytes);
/* Both at once: to `cached`, whose readers come soon, and to `streamed`. */
void hki_copy_twice(hki_stores, void *cached, void *streamed, const void *src, size_t bytes);

/* Brings the lines of memory that will be read soon. (gcc drops calls of functions that do nothing
 * but prefetch, hence the empty statement.) */
static inline void hki_fetch(const void *at, size_t bytes)
{
    __asm__ volatile("");
    for (size_t k = 0; k < bytes; k += HKI_LINE)
        __builtin_prefetch((const uint8_t *)at + k);
}
/* The same to write them, which takes them from other CPUs. (gcc would bring them to be read,
 * unless told for which CPU it compiles.) */
static inline void hki_claim(const void *at, size_t bytes)
{
    for (size_t k = 0; k < bytes; k += HKI_LINE) {
#if defined(__x86_64__)
        __asm__ volatile("prefetchw %0" : : "m"(((const uint8_t *)at)[k]));
#else
        __builtin_prefetch((const uint8_t *)at + k, 1);
#endif
    }
}

/* For conversions outside this room, which have a plain form and one for the vectors of this kind
 * of CPU (AVX2 and F16C, or NEON): runs the one that fits the chosen instruction set, in the
 * floating-point environment of folds. */
typedef void (*hki_convert_fn)(void *to, const void *from, size_t count);
void hki_convert(hki_convert_fn plain, hki_convert_fn vectors, void *to, const void *from,
                 size_t count);

#endif
