/* SPDX-License-Identifier: Apache-2.0
 *
 * Splits tiles of 32-bit words into four byte planes, and gives the frequent bytes of each plane
 * short codes. Plane 0 has the exponents of f32, relative to the mean of their group. If the words
 * are pairs of bf16, plane 2 has exponents too.
 *
 *   stream  original length (4); tiles; the last length % UNIT bytes
 *   tile    flags (1), and unless they are 0: with SPARSE, the bitmap of zero words as a plane;
 *           then for the other words, one mean per GROUP, and the four planes
 *   plane   up to LEVELS levels; then RAW and the remaining bytes, or FILL and their one value
 *   level   ONE, a symbol and a bitmap; or THREE, three symbols and two bitmaps
 *
 * The bits of a byte are the number of its symbol, from 1. Bytes with number 0 remain for the next
 * level. Bitmaps are padded to 32 bits, as if the first symbol followed. */
#include "kern/lossless.h"

#include "base/wire.h"
#include "kern/kern.h"

#if defined(__x86_64__)
#include <immintrin.h>
#define VECTORS __attribute__((target("avx2,popcnt")))
#else
#if defined(__aarch64__)
#include <arm_neon.h>
#endif
#define VECTORS
#endif

enum { WORDS = 4096, UNIT = 128, GROUP = 128, LEVELS = 6, SAMPLES = 128, LENGTH = 4 };
enum { PLANE = WORDS + GROUP + HKI_LINE }; /* with padding, and against cache aliasing */
enum { NONZERO = 1, SPARSE = 2, PAIRS = 4 };
enum { RAW, FILL, ONE, THREE };

typedef uint16_t __attribute__((aligned(1), may_alias)) half;
typedef uint32_t __attribute__((aligned(1), may_alias)) word;

typedef struct level {
    uint32_t symbols;          /* symbol k is byte k */
    const uint8_t *low, *high; /* the bitmaps; equal if there is one */
    size_t n;
} level;

/* ---- The two operations that compilers do not vectorize */

/* Byte k of `to` becomes the byte of `from` (0 to 7) or `symbols` (8 to 11) that `order` names. */
static inline void shuffle_plain(uint8_t *to, const uint8_t *from, uint32_t symbols, uint64_t order)
{
    uint8_t table[12];
    memcpy(table, from, 8);
    hki_put32(table + 8, symbols);
    for (int k = 0; k < 8; k++, order >>= 8)
        to[k] = table[order & 255];
}

/* Returns which of 32 bytes equal a or b. */
static inline uint32_t match_plain(const uint8_t *p, uint8_t a, uint8_t b)
{
    uint8_t equal[32];
    uint32_t bits = 0;
    for (int k = 0; k < 32; k++)
        equal[k] = (p[k] == a) | (p[k] == b); /* NOLINT: the analyzer misses that p is padded */
    for (int k = 0; k < 32; k += 8)
        bits |= (uint32_t)(hki_get64(equal + k) * 0x0102040810204080U >> 56) << k;
    return bits;
}

VECTORS static inline void shuffle_vectors(uint8_t *to, const uint8_t *from, uint32_t symbols,
                                           uint64_t order)
{
#if defined(__x86_64__)
    const __m128i table = _mm_loadl_epi64((const void *)from) | _mm_set_epi64x(symbols, 0);
    _mm_storel_epi64((void *)to, _mm_shuffle_epi8(table, _mm_cvtsi64_si128((long long)order)));
#elif defined(__aarch64__)
    vst1_u8(to, vqtbl1_u8(vcombine_u8(vld1_u8(from), vcreate_u8(symbols)), vcreate_u8(order)));
#else
    shuffle_plain(to, from, symbols, order);
#endif
}

VECTORS static inline uint32_t match_vectors(const uint8_t *p, uint8_t a, uint8_t b)
{
#if defined(__x86_64__)
    const __m256i v = _mm256_loadu_si256((const void *)p);
    return (uint32_t)_mm256_movemask_epi8(_mm256_cmpeq_epi8(v, _mm256_set1_epi8((char)a)) |
                                          _mm256_cmpeq_epi8(v, _mm256_set1_epi8((char)b)));
#else
    return match_plain(p, a, b);
#endif
}

/* Each function is inlined twice, with `vectors` as a constant. */
#define SHUFFLE (vectors ? shuffle_vectors : shuffle_plain)
#define MATCH (vectors ? match_vectors : match_plain)

/* By 8 bits of a bitmap: the orders that remove and restore their bytes, and each bit as a byte. */
static uint64_t removal[256], insertion[256], as_bytes[256];

__attribute__((constructor)) static void fill_tables(void)
{
    for (unsigned bits = 0; bits < 256; bits++)
        for (uint64_t k = 0, kept = 0; k < 8; k++) {
            const uint64_t bit = bits >> k & 1;
            as_bytes[bits] |= bit << 8 * k;
            insertion[bits] |= (bit ? 8 : kept) << 8 * k;
            if (!bit) removal[bits] |= k << 8 * kept++;
        }
}

/* ---- Levels */

static HKI_INLINED size_t bitmap_bytes(size_t n) { return (n + 31) / 32 * 4; }

static HKI_INLINED size_t count_remaining(level l)
{
    size_t n = 0;
    for (size_t i = 0; i < bitmap_bytes(l.n); i += 4)
        n += (size_t)__builtin_popcount(
            ~(*(const word *)(l.low + i) | *(const word *)(l.high + i)));
    return n;
}

static HKI_INLINED void mark(uint8_t *bitmap, const uint8_t *p, size_t n, uint8_t a, uint8_t b,
                             bool vectors)
{
    for (size_t i = 0; i < bitmap_bytes(n); i += 4)
        hki_put32(bitmap + i, MATCH(p + 8 * i, a, b));
}

static HKI_INLINED void remove_marked(uint8_t *p, level l, bool vectors)
{
    uint8_t *to = p;
#pragma GCC unroll 4
    for (size_t i = 0, end = bitmap_bytes(l.n); i < end; i++) {
        const unsigned bits = l.low[i] | l.high[i];
        SHUFFLE(to, p + 8 * i, 0, removal[bits]);
        to += __builtin_popcount(bits ^ 255);
    }
}

/* Works backwards, so that it needs no second buffer. */
static HKI_INLINED void insert_marked(uint8_t *p, size_t remaining, level l, bool vectors)
{
#pragma GCC unroll 4
    for (size_t i = bitmap_bytes(l.n); i--;) {
        const unsigned low = l.low[i], high = l.high[i];
        remaining -= (size_t)__builtin_popcount((low | high) ^ 255);
        SHUFFLE(p + 8 * i, p + remaining, l.symbols,
                insertion[low | high] + as_bytes[low] + 2 * as_bytes[high]);
    }
}

/* ---- Compression */

/* Returns whether two bytes are hardly more often equal than random ones. */
static HKI_INLINED bool is_noise(const uint8_t *p, size_t n)
{
    const size_t distance = n / 16 * 8, samples = hki_min(distance, 512);
    uint16_t equal = 0;
    for (size_t i = distance - samples; i < distance; i++)
        equal = (uint16_t)(equal + (p[i] == p[i + distance]));
    return equal <= samples / 48;
}

/* Finds the three most frequent bytes of a sample. Returns the kind of level that suits them. */
static HKI_INLINED uint8_t choose_level(const uint8_t *p, size_t n, uint8_t symbols[3])
{
    uint16_t keys[256]; /* the count above the byte */
    size_t samples = hki_min(n, SAMPLES), counts[3];
    for (uint16_t k = 0; k < 256; k++)
        keys[k] = k;
    for (size_t i = 0, step = (n / samples - 1) | 1; i < samples; i++)
        keys[p[i * step]] += 256;
    for (int s = 0; s < 3; s++) {
        uint16_t best = 0;
        for (int k = 0; k < 256; k++)
            best = best > keys[k] ? best : keys[k];
        symbols[s] = (uint8_t)best;
        counts[s] = best >> 8;
        keys[symbols[s]] = 0;
    }
    return counts[0] > counts[1] + counts[2] + samples / 8 ? ONE : THREE;
}

/* Appends at most n + 1 bytes, and destroys the plane. */
static HKI_INLINED uint8_t *put_plane(uint8_t *to, uint8_t *p, size_t n, bool vectors)
{
    for (int depth = 0; depth < LEVELS && n >= 32 && !is_noise(p, n); depth++) {
        if (!memcmp(p, p + 1, n - 1)) {
            *to++ = FILL;
            *to++ = *p;
            return to;
        }
        uint8_t *s = to + 1;
        *to = choose_level(p, n, s);
        const bool three = *to == THREE;
        uint8_t *low = s + (three ? 3 : 1), *high = low + (three ? bitmap_bytes(n) : 0);
        memset(p + n, s[0], 32);
        mark(low, p, n, s[0], s[three ? 2 : 0], vectors);
        if (three) mark(high, p, n, s[1], s[2], vectors);
        const level l = {0, low, high, n};
        const size_t remaining = count_remaining(l);
        if (high + bitmap_bytes(n) + remaining >= to + n) break;
        remove_marked(p, l, vectors);
        to = high + bitmap_bytes(n);
        n = remaining;
    }
    *to++ = RAW;
    return (uint8_t *)memcpy(to, p, n) + n;
}

/* Returns whether most words have halves of similar magnitudes. The low half of an f32 with few
 * significant bits could seem so, but ends in a zero byte. */
static HKI_INLINED bool has_pairs(const half *h, size_t words)
{
    int votes = 0;
    for (size_t i = 0; i < words; i += words / 32 | 1) {
        const int a = h[2 * i] >> 7 & 255, b = h[2 * i + 1] >> 7 & 255;
        if (a && b) votes += ((a - b < 8) & (b - a < 8) & !!(h[2 * i] & 255)) ? 1 : -1;
    }
    return votes > 0;
}

/* Moves the sign below the mantissa, so that the exponent fills a byte. */
static HKI_INLINED uint16_t rotate(uint16_t v) { return (uint16_t)(v << 1 | v >> 15); }
static HKI_INLINED uint16_t unrotate(uint16_t v) { return (uint16_t)(v >> 1 | v << 15); }

/* The fifth plane is zero where the word is. */
static HKI_INLINED void split(uint8_t (*restrict planes)[PLANE], const half *restrict h,
                              size_t words, bool pairs)
{
    for (size_t i = 0; i < words; i++) {
        const uint16_t high = rotate(h[2 * i + 1]), low = pairs ? rotate(h[2 * i]) : h[2 * i];
        planes[0][i] = (uint8_t)(high >> 8);
        planes[1][i] = (uint8_t)high;
        planes[2][i] = (uint8_t)(low >> 8);
        planes[3][i] = (uint8_t)low;
        planes[4][i] = planes[0][i] | planes[1][i] | planes[2][i] | planes[3][i];
    }
}

/* Replaces exponents by their distances from the means, or the reverse. */
static HKI_INLINED void subtract_from(const uint8_t *means, uint8_t *p, size_t n)
{
    for (const uint8_t *end = p + n; p < end; p += GROUP) {
        const uint8_t mean = *means++;
        for (int i = 0; i < GROUP; i++)
            p[i] = (uint8_t)(mean - p[i]);
    }
}

static HKI_INLINED bool has_exponents(int plane, unsigned flags)
{
    return plane == 0 || (plane == 2 && flags & PAIRS);
}

/* Prefetches a quarter of the tile `next` with each plane. */
static HKI_INLINED uint8_t *put_tile(uint8_t *to, const uint8_t *from, size_t words,
                                     const uint8_t *next, bool vectors)
{
    _Alignas(HKI_LINE) uint8_t planes[5][PLANE], zeros[WORDS / 8 + 32];
    uint8_t *flags = to++;
    *flags = 0;
    if (!*from && !memcmp(from, from + 1, 4 * words - 1)) return to;
    *flags = NONZERO | (has_pairs((const half *)from, words) ? PAIRS : 0);
    split(planes, (const half *)from, words, *flags & PAIRS);
    mark(zeros, planes[4], words, 0, 0, vectors);
    const level sparse = {0, zeros, zeros, words};
    const size_t nonzero = count_remaining(sparse);
    if (words - nonzero > words / 128) {
        *flags |= SPARSE;
        for (int k = 0; k < 4; k++)
            remove_marked(planes[k], sparse, vectors);
        to = put_plane(to, zeros, words / 8, vectors);
        words = nonzero;
    }
    const uint8_t *means = to;
    memset(planes[0] + words, planes[0][words - 1], GROUP);
    for (const uint8_t *p = planes[0]; p < planes[0] + words; p += GROUP) {
        uint16_t sum = GROUP / 2;
        for (int i = 0; i < GROUP; i++)
            sum = (uint16_t)(sum + p[i]);
        *to++ = (uint8_t)(sum / GROUP);
    }
    for (int k = 0; k < 4; k++) {
        for (int i = k * WORDS; next && i < (k + 1) * WORDS; i += HKI_LINE)
            __builtin_prefetch(next + i, 0, 2);
        if (has_exponents(k, *flags)) subtract_from(means, planes[k], words);
        to = put_plane(to, planes[k], words, vectors);
    }
    return to;
}

static HKI_INLINED size_t tile_words(size_t left) { return hki_min(WORDS, left / UNIT * UNIT / 4); }

static HKI_INLINED size_t compress(uint8_t *to, const uint8_t *from, size_t bytes, bool vectors)
{
    size_t used = LENGTH, at = 0;
    hki_put32(to, (uint32_t)bytes);
    for (size_t words; (words = tile_words(bytes - at)); at += 4 * words) {
        if (used + 4 * words > bytes + HKI_LOSSLESS_SLACK / 2) return 0; /* a tile grows by less */
        const uint8_t *next = (bytes - at) / 8 >= WORDS ? from + at + 4 * words : NULL;
        used = (size_t)(put_tile(to + used, from + at, words, next, vectors) - to);
    }
    if (used >= at) return 0;
    memcpy(to + used, from + at, bytes - at);
    return used + bytes - at;
}

/* ---- Decompression */

typedef struct unread {
    const uint8_t *at;
    size_t left;
} unread;

/* Returns NULL beyond the end. */
static HKI_INLINED const uint8_t *take(unread *r, size_t n)
{
    if (n > r->left) return NULL;
    r->left -= n;
    r->at += n;
    return r->at - n;
}

static HKI_INLINED bool get_plane(unread *r, uint8_t *p, size_t n, bool vectors)
{
    level levels[LEVELS];
    size_t depth = 0;
    const uint8_t *kind, *s;
    for (; (kind = take(r, 1)) && (*kind == ONE || *kind == THREE) && depth < LEVELS; depth++) {
        const size_t bitmap = bitmap_bytes(n);
        if (!(s = take(r, *kind == ONE ? 1 + bitmap : 3 + 2 * bitmap))) return false;
        levels[depth] = *kind == ONE ? (level){(uint32_t)*s << 24, s + 1, s + 1, n}
                                     : (level){hki_get32(kind), s + 3, s + 3 + bitmap, n};
        if ((n = count_remaining(levels[depth])) > levels[depth].n) return false;
    }
    if (!kind || *kind > FILL || !(s = take(r, *kind == FILL ? 1 : n))) return false;
    if (*kind == FILL)
        memset(p, *s, n);
    else
        memcpy(p, s, n);
    for (; depth--; n = levels[depth].n)
        insert_marked(p, n, levels[depth], vectors);
    return true;
}

static HKI_INLINED void join(half *restrict h, uint8_t (*restrict planes)[PLANE], size_t words,
                             bool pairs)
{
    for (size_t i = 0; i < words; i++) {
        const uint16_t low = (uint16_t)(planes[2][i] << 8 | planes[3][i]);
        h[2 * i] = pairs ? unrotate(low) : low;
        h[2 * i + 1] = unrotate((uint16_t)(planes[0][i] << 8 | planes[1][i]));
    }
}

static HKI_INLINED bool get_tile(unread *r, uint8_t *to, size_t words, bool vectors)
{
    _Alignas(HKI_LINE) uint8_t planes[4][PLANE], zeros[WORDS / 8 + 32];
    const uint8_t *flags = take(r, 1);
    if (flags && !*flags) return memset(to, 0, 4 * words);
    if (!flags || (*flags & ~(SPARSE | PAIRS)) != NONZERO) return false;
    if (*flags & SPARSE && !get_plane(r, zeros, words / 8, vectors)) return false;
    const level sparse = {0, zeros, zeros, words};
    const size_t n = *flags & SPARSE ? count_remaining(sparse) : words;
    const uint8_t *means = take(r, (n + GROUP - 1) / GROUP);
    for (int k = 0; k < 4; k++) {
        if (!means || !get_plane(r, planes[k], n, vectors)) return false;
        if (has_exponents(k, *flags)) subtract_from(means, planes[k], n);
        if (*flags & SPARSE) insert_marked(planes[k], n, sparse, vectors);
    }
    join((half *)to, planes, words, *flags & PAIRS);
    return true;
}

static HKI_INLINED size_t decompress(uint8_t *to, size_t capacity, unread r, bool vectors)
{
    const uint8_t *length = take(&r, LENGTH);
    size_t bytes, at = 0;
    if (!length || (bytes = hki_get32(length)) > capacity) return 0;
    for (size_t words; (words = tile_words(bytes - at)); at += 4 * words)
        if (!get_tile(&r, to + at, words, vectors)) return 0;
    if (r.left != bytes - at) return 0;
    memcpy(to + at, r.at, r.left);
    return bytes;
}

/* ---- Entry points */

VECTORS static size_t compress_vectors(void *to, const void *from, size_t bytes)
{
    return compress(to, from, bytes, true);
}

VECTORS static size_t decompress_vectors(void *to, size_t capacity, unread r)
{
    return decompress(to, capacity, r, true);
}

size_t hki_lossless_compress(void *to, const void *from, size_t bytes)
{
    return hki_kern_has_vectors() ? compress_vectors(to, from, bytes)
                                  : compress(to, from, bytes, false);
}

size_t hki_lossless_decompress(void *to, size_t capacity, const void *from, size_t bytes)
{
    const unread r = {from, bytes};
    return hki_kern_has_vectors() ? decompress_vectors(to, capacity, r)
                                  : decompress(to, capacity, r, false);
}
