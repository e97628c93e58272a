/* SPDX-License-Identifier: Apache-2.0
 * Chooses the instruction set of a fold or copy, and sets the floating-point environment for it. */
#include "kern/kern.h"

#include "base/value.h"

#include <stdatomic.h>
#include <string.h>
#if defined(__x86_64__)
#include <xmmintrin.h>
#endif

extern const hki_few_fn hki_few[HK_DTYPES][HKI_ROPS];
extern const hki_isa hki_isa_ref; /* fills every entry that another lacks */

static const hki_isa *_Atomic chosen; /* NULL until first use */

static const hki_isa *best(const char *force)
{
    const hki_isa *found = NULL;
    for (const hki_isa *const *p = hki_isas; *p; p++) {
        HKI_ASSERT((*p)->name && (*p)->usable);
        if (force && !hki_name_is(force, "auto") && !hki_name_is(force, (*p)->name)) continue;
        if ((!found || (*p)->rank > found->rank) && (*p)->usable()) found = *p;
    }
    return found;
}

const char *hki_kern_init(const char *force)
{
    const hki_isa *const isa = best(force);
    if (!isa) return NULL;
    atomic_store_explicit(&chosen, isa, memory_order_release);
    return isa->name;
}

/* Threads that come here first together find the same; a choice made by hki_kern_init meanwhile
 * stays. */
static const hki_isa *first_use(void)
{
    const hki_isa *none = NULL, *const isa = best(NULL);
    HKI_ASSERT(isa); /* the reference is always usable */
    return atomic_compare_exchange_strong(&chosen, &none, isa) ? isa : none;
}

static inline const hki_isa *current(void)
{
    const hki_isa *const isa = atomic_load_explicit(&chosen, memory_order_acquire);
    return HKI_LIKELY(isa != NULL) ? isa : first_use();
}

static inline const hki_isa *base(void)
{
    const hki_isa *const isa = current();
    return isa->base ? isa->base : isa;
}

const char *hki_kern_isa(void) { return current()->name; }
bool hki_kern_has_vectors(void) { return base()->converts; }

/* Round to nearest, subnormals kept, exceptions masked: the state a thread starts with. */
#if defined(__x86_64__)
enum { FP_DEFAULT = 0x1f80, FP_STICKY = 0x3f }; /* sticky flags are no setting */
static inline unsigned fp_get(void) { return _mm_getcsr(); }
static inline void fp_set(unsigned v) { _mm_setcsr(v); }
#elif defined(__aarch64__)
enum { FP_DEFAULT = 0, FP_STICKY = 0 };
static inline unsigned long fp_get(void)
{
    unsigned long v;
    __asm__ volatile("mrs %0, fpcr" : "=r"(v));
    return v;
}
static inline void fp_set(unsigned long v)
{
    __asm__ volatile("msr fpcr, %0" : : "r"(v) : "memory");
}
#else
enum { FP_DEFAULT = 0, FP_STICKY = 0 };
static inline unsigned fp_get(void) { return FP_DEFAULT; }
static inline void fp_set(unsigned v) { (void)v; }
#endif

static inline bool fp_differs(__typeof__(fp_get()) fp)
{
    return (fp & ~(__typeof__(fp))FP_STICKY) != FP_DEFAULT;
}

uint64_t hki_fp_reset(void)
{
    const uint64_t previous = fp_get();
    fp_set(FP_DEFAULT);
    return previous;
}

void hki_fp_restore(uint64_t previous) { fp_set((__typeof__(fp_get()))previous); }

bool hki_fold_supported(hk_dtype dtype, const hki_reduction *r)
{
    if ((unsigned)dtype >= HK_DTYPES || (unsigned)r->op >= HKI_ROPS) return false;
    if (!hki_isa_ref.fold[dtype][r->op]) return false;
    if (r->scaling == HKI_SCALE_FACTOR && !hki_dtype_is_float(dtype)) return false;
    if (r->op == HKI_USER && !r->user) return false;
    return r->scaling != HKI_SCALE_AVG || r->divisor > 0;
}

hki_folder hki_fold_find(hk_dtype dtype, const hki_reduction *r)
{
    HKI_ASSERT(hki_fold_supported(dtype, r));
    const hki_fold_fn own = current()->fold[dtype][r->op];
    const hki_fold_fn fn = own ? own : base()->fold[dtype][r->op];
    const bool floats = hki_dtype_is_float(dtype),
               averages = !floats && r->scaling == HKI_SCALE_AVG;
    return (hki_folder){fn ? fn : hki_isa_ref.fold[dtype][r->op],
                        averages ? NULL : hki_few[dtype][r->op], floats};
}

void hki_fold_by(hki_folder f, void *const *dst, unsigned ndst, const void *const *src,
                 unsigned nsrc, size_t count, const hki_reduction *r, bool apply_scaling)
{
    HKI_DEBUG_ASSERT(f.fn && nsrc && ndst && ndst <= HKI_FOLD_MAX_DST);
    const __auto_type fp = fp_get();
    const bool differs = f.floats && fp_differs(fp);
    if (HKI_UNLIKELY(differs)) fp_set(FP_DEFAULT);
    f.fn(dst, ndst, src, nsrc, count, r, apply_scaling);
    if (HKI_UNLIKELY(differs)) fp_set(fp);
}

void hki_convert(hki_convert_fn plain, hki_convert_fn vectors, void *to, const void *from,
                 size_t count)
{
    const __auto_type fp = fp_get();
    const bool differs = fp_differs(fp);
    if (HKI_UNLIKELY(differs)) fp_set(FP_DEFAULT);
    (base()->converts ? vectors : plain)(to, from, count);
    if (HKI_UNLIKELY(differs)) fp_set(fp);
}

void hki_copy(void *dst, const void *src, size_t bytes)
{
    const hki_copy_fn fn = base()->copy;
    (fn ? fn : hki_isa_ref.copy)(dst, src, bytes);
}

/* Streaming stores are not ordered with the plain ones that tell of them. */
static void drain(void)
{
#if defined(__x86_64__)
    _mm_sfence();
#endif
}

static hki_copy_fn streaming(void)
{
    const hki_isa *isa = base();
    return isa->stream ? isa->stream : isa->copy ? isa->copy : hki_isa_ref.copy;
}

void hki_copy_streaming(void *dst, const void *src, size_t bytes)
{
    streaming()(dst, src, bytes);
    drain();
}

/* Sanitizers cannot check `rep movsb`. */
#if defined(__x86_64__) && !defined(__SANITIZE_ADDRESS__) && !defined(__SANITIZE_THREAD__)
#define HAS_STRING_STORES 1
#else
#define HAS_STRING_STORES 0
#endif

bool hki_copy_has(hki_stores stores)
{
    if (stores == HKI_STRING_STORES) return HAS_STRING_STORES && current() != &hki_isa_ref;
    return stores == HKI_VECTOR_STORES || base()->stream;
}

void hki_copy_by(hki_stores stores, void *dst, const void *src, size_t bytes)
{
    if (stores == HKI_STREAMING_STORES) return hki_copy_streaming(dst, src, bytes);
#if HAS_STRING_STORES
    /* On Zen 3, it is many times slower if dst lies just behind src within their pages. */
    const bool aliases = ((uintptr_t)dst - (uintptr_t)src - 1) % 4096 < HKI_LINE - 1;
    if (stores == HKI_STRING_STORES && bytes >= HKI_LONG_COPY && !aliases) {
        __asm__ volatile("rep movsb" : "+D"(dst), "+S"(src), "+c"(bytes) : : "memory");
        return;
    }
#endif
    hki_copy_any(dst, src, bytes);
}

void hki_copy_streaming_message(void *dst, const void *header, size_t header_bytes,
                                const void *payload, size_t bytes)
{
    const hki_copy_fn stream = streaming();
    const uint8_t *from = payload;
    const size_t head = HKI_LINE - header_bytes, tail = (bytes - head) % HKI_LINE;
    const size_t middle = bytes - head - tail;
    uint8_t first[HKI_LINE], last[HKI_LINE] = {0};
    hki_copy_small(first, header, header_bytes);
    hki_copy_small(first + header_bytes, from, head);
    hki_copy_small(last, from + head + middle, tail);
    stream((uint8_t *)dst + HKI_LINE, from + head, middle);
    stream(dst, first, HKI_LINE);
    if (tail) stream((uint8_t *)dst + HKI_LINE + middle, last, HKI_LINE);
    drain();
}

/* While the lines of one block leave, those of the next one arrive. */
void hki_copy_twice(hki_stores stores, void *cached, void *streamed, const void *src, size_t bytes)
{
    const size_t block = stores == HKI_STRING_STORES ? 65536 : 1024; /* `rep` starts slowly */
    const hki_copy_fn stream = streaming();
    const size_t off = (uintptr_t)streamed % HKI_LINE; /* later blocks begin on a line */
    for (size_t at = 0, n; at < bytes; at += n) {
        const uint8_t *from = (const uint8_t *)src + at;
        n = hki_min(at ? block : block - off, bytes - at);
        hki_copy_by(stores, (uint8_t *)cached + at, from, n);
        stream((uint8_t *)streamed + at, from, n);
    }
    drain();
}

/* Sources whose places are moved along block by block; more are folded the plain way. */
#define STREAMING_SOURCES 64

void hki_fold_streaming(hki_folder f, size_t elem_bytes, void *cached, void *const *streamed,
                        unsigned nstreamed, const void *const *src, unsigned nsrc, size_t count,
                        const hki_reduction *r, bool apply_scaling)
{
    enum { BLOCK = 4096 };
    uint8_t block[BLOCK] __attribute__((aligned(HKI_LINE)));
    const void *from[STREAMING_SOURCES];
    const hki_copy_fn stream = streaming();
    HKI_DEBUG_ASSERT((cached || nstreamed) && elem_bytes && BLOCK % elem_bytes == 0);
    if (nsrc > STREAMING_SOURCES) {
        void *first = cached ? cached : streamed[0];
        hki_fold_by(f, &first, 1, src, nsrc, count, r, apply_scaling);
        for (unsigned k = cached ? 0 : 1; k < nstreamed; k++)
            hki_copy(streamed[k], first, count * elem_bytes);
        return;
    }
    const size_t bytes = count * elem_bytes;
    for (size_t at = 0, n; at < bytes; at += n) {
        n = hki_min(BLOCK, bytes - at);
        void *to = cached ? (uint8_t *)cached + at : block;
        for (unsigned k = 0; k < nsrc; k++)
            from[k] = (const uint8_t *)src[k] + at;
        hki_fold_by(f, &to, 1, from, nsrc, n / elem_bytes, r, apply_scaling);
        for (unsigned k = 0; k < nstreamed; k++)
            stream((uint8_t *)streamed[k] + at, to, n);
    }
    drain();
}
