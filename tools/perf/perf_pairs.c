/* SPDX-License-Identifier: Apache-2.0
 * hocket perf send_recv: ping-pong between two ranks. The time is half of a round trip. */
#include "perf.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The lower rank sends first. */
static hk_status ping_pong(perf_case *c)
{
    const perf_run *r = c->run;
    const bool first = r->rank < c->peer;
    hk_status status = HK_OK;
    if (first) status = hk_send(c->send, c->count, r->o->dtype, c->peer, r->comm, NULL, NULL);
    if (!status) status = hk_recv(c->recv, c->count, r->o->dtype, c->peer, r->comm, NULL, NULL);
    if (status || first) return status;
    return hk_send(c->send, c->count, r->o->dtype, c->peer, r->comm, NULL, NULL);
}

/* One size between this rank and peer; peer -1: this rank waits for the others. */
static perf_result measure(perf_run *r, size_t bytes, int peer)
{
    const size_t size = hk_dtype_size(r->o->dtype), count = bytes / size ? bytes / size : 1;
    perf_case c = {.run = r, .count = count, .room = count * size, .peer = peer};
    perf_result result = {.bytes = bytes,
                          .count = count,
                          .moved = (double)(count * size),
                          .pair = {-1, -1}};
    perf_buffer *send = &c.memory[0], *recv = &c.memory[1];
    uint64_t wrong = 0;
    result.algorithm = "ping_pong";
    if (peer >= 0) {
        *send = perf_memory(r, c.room);
        *recv = perf_memory(r, c.room);
        c.send = send->data;
        c.recv = recv->data;
        perf_fill(r, send->host, r->rank, 0, count);
        perf_upload(send);
    }
    perf_time(r, peer >= 0 ? ping_pong : NULL, &c, 2, &result);
    if (peer >= 0) {
        perf_download(recv);
        wrong = perf_wrong(r, recv->host, peer, 0, count);
        memset(recv->host, 0xa5, c.room);
        perf_upload(recv);
        perf_must(r->comm, "send_recv", ping_pong(&c));
        perf_download(recv);
        wrong += perf_wrong(r, recv->host, peer, 0, count);
        perf_memory_free(r, send);
        perf_memory_free(r, recv);
    }
    result.wrong = perf_sum(r, wrong);
    return result;
}

/* All pairs, one after the other; half round trips as a table. */
static void matrix(perf_run *r, size_t bytes)
{
    const int n = r->ranks;
    double *us = tool_alloc((size_t)n * (size_t)n * sizeof *us);
    for (int i = 0; i < n; i++) {
        for (int k = i + 1; k < n; k++) {
            perf_result result = measure(r, bytes, r->rank == i ? k : r->rank == k ? i : -1);
            result.pair[0] = i;
            result.pair[1] = k;
            us[i * n + k] = us[k * n + i] = result.p50_us;
            perf_report_row(r, &result);
        }
    }
    if (r->rank == 0) {
        printf("# p50 of half a round trip in us, %zu bytes; row and column are the ranks\n# %8s",
               bytes, "");
        for (int k = 0; k < n; k++)
            printf(" %9d", k);
        for (int i = 0; i < n; i++) {
            printf("\n  %8d", i);
            for (int k = 0; k < n; k++)
                i == k ? printf(" %9s", "-") : printf(" %9.2f", us[i * n + k]);
        }
        puts("");
        fflush(stdout);
    }
    free(us);
}

void perf_send_recv(perf_run *r)
{
    const perf_options *o = r->o;
    const int partner = (r->rank ^ 1) < r->ranks
                            ? r->rank ^ 1
                            : -1; /* the last of an odd number of ranks has none */
    r->bus_factor = 1;
    perf_report_begin(r);
    for (size_t bytes = o->min; bytes <= o->max; bytes = perf_next(o, bytes)) {
        if (o->matrix) {
            matrix(r, bytes);
            continue;
        }
        const perf_result result = measure(r, bytes, partner);
        perf_report_row(r, &result);
    }
}
