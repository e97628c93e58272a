/* SPDX-License-Identifier: Apache-2.0
 * Times the copy profiles on steps that write their input and read their output. */
#include "tune.h"

#include "kern/copy_profile.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MAX_PROFILES = 16, ROUNDS = 5, MIN_ROUNDS = 3, SIZES = 3, MAX_BYTES = 1 << 20, LINE = 64 };
enum { ALL_REDUCE, ALL_GATHER, SHIFT, PATTERNS };

typedef struct steps {
    hk_comm *comm;
    int rank, ranks;
    uint8_t *in, *out;
    double spent_us; /* equal on all ranks */
} steps;

static hk_status communicate(const steps *s, int pattern, size_t bytes)
{
    if (pattern == ALL_REDUCE)
        return hk_all_reduce(s->in, s->out, bytes / 4, HK_F32, HK_SUM, s->comm, NULL, NULL);
    if (pattern == ALL_GATHER)
        return hk_all_gather(s->in, s->out, bytes / (size_t)s->ranks, HK_U8, s->comm, NULL, NULL);
    const int to = (s->rank + 1) % s->ranks, from = (s->rank + s->ranks - 1) % s->ranks;
    hk_request *receive = NULL;
    hk_status status = hk_recv(s->out, bytes, HK_U8, from, s->comm, NULL, &receive);
    if (!status) status = hk_send(s->in, bytes, HK_U8, to, s->comm, NULL, NULL);
    return status ? status : hk_wait(&receive);
}

/* Returns the time on the slowest rank. */
static double batch_us(steps *s, int pattern, size_t bytes, int count)
{
    const uint64_t begin_ns = hki_now_ns();
    for (int step = 0; step < count; step++) {
        memset(s->in, 0x3f + step % 2, bytes);
        tune_must(s->comm, communicate(s, pattern, bytes));
        for (size_t at = 0; at < bytes; at += LINE)
            (void)((volatile uint8_t *)s->out)[at];
    }
    double us = (double)(hki_now_ns() - begin_ns) / 1e3;
    tune_must(s->comm, hk_all_reduce(&us, &us, 1, HK_F64, HK_MAX, s->comm, NULL, NULL));
    s->spent_us += us;
    return us;
}

/* Returns the mean time per MiB of all cases. */
static double time_profile(steps *s, const char *name, double limit_us)
{
    enum { CASES = PATTERNS * SIZES };
    setenv("HOCKET_COPY_PROFILE", name, 1);
    s->comm = tune_connect(NULL);
    double sum = 0;
    for (int i = 0; i < CASES; i++) {
        const size_t bytes = (size_t)MAX_BYTES >> 2 * (i % SIZES);
        int count = 1; /* the shorter batches are the warm-up */
        while (batch_us(s, i / SIZES, bytes, count) < limit_us / CASES / 6)
            count *= 2;
        sum += batch_us(s, i / SIZES, bytes, count) / count * MAX_BYTES / (double)bytes;
    }
    tune_must(NULL, hk_comm_destroy(s->comm));
    return sum / CASES;
}

void tune_copies(int rank, int ranks, double limit_us)
{
    const hki_copy_profile *profiles = hki_copy_profiles;
    double us[MAX_PROFILES][ROUNDS] = {{0}};
    const size_t used = hki_copy_profile_index; /* the job's communicators have selected it */
    size_t n = 0, best = 0, rounds = 0;
    while (n < MAX_PROFILES && profiles[n].name)
        n++;
    steps s = {NULL, rank, ranks, tool_alloc(MAX_BYTES), tool_alloc(MAX_BYTES), 0};
    for (; rounds < ROUNDS && s.spent_us <= limit_us; rounds++)
        for (size_t i = 0; i < n; i++)
            us[i][rounds] = time_profile(&s, profiles[i].name, limit_us / (double)(n * ROUNDS));
    free(s.in);
    free(s.out);
    if (rank || !n) return;
    printf("%5d  copy profiles, us per MiB:", ranks);
    for (size_t i = 0; i < n; i++) {
        qsort(us[i], rounds, sizeof **us, tool_ascending);
        if (us[i][rounds / 2] < us[best][rounds / 2]) best = i;
        printf("%s %s %.0f", i ? "," : "", profiles[i].name, us[i][rounds / 2]);
    }
    if (rounds >= MIN_ROUNDS && us[best][rounds / 2] < TUNE_CLEARLY_LESS * us[used][rounds / 2])
        printf("\n%5d  set HOCKET_COPY_PROFILE=%s; this is not saved\n", ranks,
               profiles[best].name);
    else
        printf("\n%5d  keep the copy profile %s%s\n", ranks, profiles[used].name,
               rounds < MIN_ROUNDS ? ", or compare with a longer --time" : "");
}
