/* SPDX-License-Identifier: Apache-2.0
 * The two test tiers. HOCKET_TEST_SAMPLE is `all`, or the seed of a sample (default: 0).
 * A sample is a subset of what the full tier runs, so no seed fails where the full tier passes. */
#ifndef TEST_SAMPLE_H
#define TEST_SAMPLE_H

#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Built with a sanitizer or for an emulator: many times slower, and with other memory use. Only
 * this, never the tier, may turn off a check. */
#if defined __SANITIZE_THREAD__ || defined __SANITIZE_ADDRESS__ || defined TEST_EMULATED
enum { INSTRUMENTED = 1 };
#else
enum { INSTRUMENTED = 0 };
#endif

typedef struct test_tier {
    bool full;
    uint64_t seed;
} test_tier;

static test_tier current_tier;

/* Runs before main, so that no thread reads the environment while a test changes it. */
__attribute__((constructor)) static void read_tier(void)
{
    const char *setting = getenv("HOCKET_TEST_SAMPLE");
    if (!setting) return;
    current_tier.full = strcmp(setting, "all") == 0;
    if (current_tier.full) return;
    if (setting[strspn(setting, "0123456789")]) {
        fprintf(stderr, "HOCKET_TEST_SAMPLE=%s: give a number, or all\n", setting);
        exit(2);
    }
    for (; *setting; setting++)
        current_tier.seed = current_tier.seed * 10 + (uint64_t)(*setting - '0');
}

static inline bool full_tier(void) { return current_tier.full; }

/* Returns a pseudorandom number that depends only on the seed and `salt` (SplitMix64). */
static inline uint64_t sample_hash(uint64_t salt)
{
    uint64_t x = current_tier.seed;
    for (int round = 0; round < 2; round++) {
        x += 0x9e3779b97f4a7c15U + (round ? salt : 0);
        x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9U;
        x = (x ^ x >> 27) * 0x94d049bb133111ebU;
        x ^= x >> 31;
    }
    return x;
}

/* Systematic sampling: of any `period` consecutive indices with the same `stratum`, exactly one is
 * in the sample. The full tier has all. */
static inline bool in_sample(uint64_t index, uint64_t period, uint64_t stratum)
{
    return full_tier() || index % period == sample_hash(stratum) % period;
}

typedef struct sample_range {
    uint64_t first, end;
} sample_range;

/* Returns `count` consecutive numbers of [0, population), such as the seeds of a randomized test.
 * The full tier has all. */
static inline sample_range sample_of(uint64_t population, uint64_t count)
{
    if (full_tier() || count >= population) return (sample_range){0, population};
    const uint64_t first = sample_hash(population) % (population - count + 1);
    return (sample_range){first, first + count};
}

#endif
