/* SPDX-License-Identifier: Apache-2.0 */
#include "perf.h"

#include <stdlib.h>

void perf_must(const hk_comm *comm, const char *what, hk_status status)
{
    if (status)
        tool_fail(TOOL_COMMUNICATOR, "%s: %s: %s", what, hk_status_name(status),
                  hk_last_error(comm));
}

uint64_t perf_sum(const perf_run *r, uint64_t mine)
{
    perf_must(r->comm, "summing over ranks",
              hk_all_reduce(&mine, &mine, 1, HK_U64, HK_SUM, r->comm, NULL, NULL));
    return mine;
}

void perf_statistics(const perf_run *r, double *us, size_t n, perf_result *result)
{
    double s[4] = {0};
    if (n) {
        qsort(us, n, sizeof *us, tool_ascending);
        s[0] = us[n / 2];
        s[1] = us[(size_t)((double)n * 0.99)];
        s[2] = us[0];
        for (size_t k = 0; k < n; k++)
            s[3] += us[k] / (double)n;
    }
    perf_must(r->comm, "agreeing on times",
              hk_all_reduce(s, s, 4, HK_F64, HK_MAX, r->comm, NULL, NULL));
    result->p50_us = s[0];
    result->p99_us = s[1];
    result->min_us = s[2];
    result->mean_us = s[3];
}

size_t perf_next(const perf_options *o, size_t bytes)
{
    const double next = (double)bytes * o->factor;
    if (next > (double)o->max) return o->max + 1;
    return (size_t)next > bytes ? (size_t)next : bytes + 1;
}

/* Fewer where a call takes long, and where ranks may share CPUs. */
static size_t rounds_of(size_t bytes, int ranks)
{
    const size_t n = bytes <= 4096 ? 2000 : bytes <= 262144 ? 300 : bytes <= 4194304 ? 40 : 10;
    return n / (ranks > 2 ? 4 : 1) + 3;
}

/* What is longer than 2 KiB goes round a ring in shared memory, whose first turn is not like the
 * others. */
static size_t warm_up_of(size_t bytes, size_t rounds)
{
    return rounds / 10 + 2 + (bytes > 2048 ? ((size_t)2 << 20) / bytes : 0);
}

void perf_time(const perf_run *r, perf_call call, perf_case *c, double divide, perf_result *result)
{
    const size_t rounds = call ? rounds_of(result->bytes, r->ranks) : 0,
                 warm_up = call ? warm_up_of(result->bytes, rounds) : 0;
    double *us = tool_alloc(rounds * sizeof *us);
    hk_status status = HK_OK;
    for (size_t k = 0; call && k < warm_up && !status; k++)
        status = call(c);
    if (!status) status = hk_barrier(r->comm, NULL, NULL);
    /* One clock reading ends a call and begins the next, so the times sum to that of the batch. */
    uint64_t now = hki_now_ns();
    for (size_t k = 0; k < rounds && !status; k++) {
        if (c->refresh) c->refresh(c);
        const uint64_t before = c->refresh ? hki_now_ns() : now;
        status = call(c);
        now = hki_now_ns();
        us[k] = (double)(now - before) / 1e3 / divide;
    }
    result->calls += warm_up + rounds;
    perf_must(r->comm, r->o->name, status);
    perf_statistics(r, us, rounds, result);
    free(us);
}
