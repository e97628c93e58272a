/* SPDX-License-Identifier: Apache-2.0
 *
 * How fast each codec is beside the sum of two f32 vectors, in one thread and in the caches. Within
 * a round all take turns, so that a noisy moment meets all of them, and the best round of each
 * counts. HOCKET_ISA forces an instruction set. */
#include "codec/codec.h"
#include "kern/kern.h"
#include "os/os.h"

#include <stdio.h>
#include <stdlib.h>

enum { ROUNDS = 300, REPEATS = 64, CODECS = 16, COUNT = HKI_CODEC_PIECE };

static float a[COUNT], b[COUNT], c[COUNT];
static uint8_t bytes[sizeof a];

static void sum(const hki_codec *none)
{
    static const hki_reduction r = {.op = HKI_SUM};
    const void *const from[] = {b, c};
    void *const to = a;
    hki_fold_by(hki_fold_find(HK_F32, &r), &to, 1, from, 2, COUNT, &r, true);
}

static void encode(const hki_codec *codec) { codec->encode(bytes, b, COUNT); }
static void decode(const hki_codec *codec) { codec->decode(a, bytes, COUNT); }

/* Repeats `work`, and keeps the best speed in GB/s of f32. */
static void measure(double *best, void (*work)(const hki_codec *), const hki_codec *codec)
{
    const uint64_t begin = hki_now_ns();
    for (int i = 0; i < REPEATS; i++)
        work(codec);
    const double speed = REPEATS * sizeof a / (double)(hki_now_ns() - begin);
    if (speed > *best) *best = speed;
}

int main(void)
{
    hki_prng g = {.state = 1};
    if (!hki_kern_init(getenv("HOCKET_ISA"))) {
        fprintf(stderr, "codecs: this CPU has no such HOCKET_ISA\n");
        return 1;
    }
    for (int i = 0; i < COUNT; i++) {
        b[i] = (float)(int64_t)hki_prng_next(&g) * 0x1p-63f;
        c[i] = (float)(int64_t)hki_prng_next(&g) * 0x1p-63f;
    }
    double sums = 0, encodes[CODECS] = {0}, decodes[CODECS] = {0};
    for (int r = 0; r < ROUNDS; r++) {
        measure(&sums, sum, NULL);
        for (int k = 0; k < CODECS && hki_codecs[k]; k++) {
            measure(&encodes[k], encode, hki_codecs[k]);
            measure(&decodes[k], decode, hki_codecs[k]);
        }
    }
    printf("GB/s of f32 on one core, in cache, %s, best round; a sum of two vectors reaches %.1f\n",
           hki_kern_isa(), sums);
    for (int k = 0; k < CODECS && hki_codecs[k]; k++)
        printf("%s %.2f %.1f %.1f\n", hki_codecs[k]->name,
               8.0 * (double)hki_codecs[k]->bytes(COUNT) / COUNT, encodes[k], decodes[k]);
    return 0;
}
