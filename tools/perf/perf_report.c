/* SPDX-License-Identifier: Apache-2.0
 * Prints tables with the columns of nccl-tests, and JSON. A GB is 1e9 bytes. */
#include "perf.h"

#include "common/output.h"
#include "net/transport.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

double perf_algbw(const perf_result *x) { return x->p50_us > 0 ? x->moved / x->p50_us / 1e3 : 0; }

static bool is_init(const perf_run *r) { return !strcmp(r->o->name, "init"); }

static const char *transport_of(const perf_options *o)
{
    const char *name = o->transport ? o->transport : hki_env("HOCKET_TRANSPORT");
    for (const hki_transport *const *t = hki_transports; name && *t; t++)
        if (hki_name_is(name, (*t)->name)) return (*t)->name;
    return "auto";
}

static const char *allocator_of(const perf_options *o)
{
    if (o->cuda) return "cuMemAlloc";
    return o->registered ? "hk_mem_alloc" : "malloc";
}

void perf_report_begin(const perf_run *r)
{
    const perf_options *o = r->o;
    if (r->rank) return;
    printf("# hocket perf %s: %d ranks, transport %s\n", o->name, r->ranks, transport_of(o));
    for (int rank = 0; o->cuda && rank < r->ranks; rank++)
        output_line(stdout, "# rank %d on %s: GPU %d, %s", rank, r->gpus[rank].host,
                    r->gpus[rank].ordinal, r->gpus[rank].name);
    puts("# each rank times its calls back to back; p50, p99 and min are the slowest rank's");
    if (is_init(r)) {
        printf("# %18s  %10s %10s %10s\n", "what", "p50(us)", "p99(us)", "min(us)");
        return;
    }
    printf("# %s, %s buffers; algbw = full vector / p50, busbw = algbw * %g\n#\n",
           o->in_place ? "in place" : "out of place", allocator_of(o), r->bus_factor);
    if (hki_op_has_counts(o->op))
        puts("# the blocks have 1, 2, 3 ... parts of the vector, and the last one the rest");
    if (o->matrix) return;
    printf("# %10s  %15s  %5s  %5s  %4s  %10s %10s %10s  %11s  %11s  %6s  %13s  %s\n", "size(B)",
           "count(elements)", "type", "redop", "root", "p50(us)", "p99(us)", "min(us)",
           "algbw(GB/s)", "busbw(GB/s)", "#wrong", "predicted(us)", "algorithm");
    fflush(stdout);
}

void perf_report_row(perf_run *r, const perf_result *x)
{
    const perf_options *o = r->o;
    r->results = tool_grow(r->results, r->n, sizeof *x);
    r->results[r->n++] = *x;
    if (r->rank || x->pair[0] >= 0) return;
    if (is_init(r)) {
        printf("  %18s  %10.1f %10.1f %10.1f\n", x->algorithm, x->p50_us, x->p99_us, x->min_us);
        return;
    }
    const double bw = perf_algbw(x);
    const char *redop = hki_op_reduces(o->op) ? hk_redop_name(o->redop) : "none",
               *root = hki_op_rooted(o->op) ? "0" : "-1";
    printf("  %10zu  %15zu  %5s  %5s  %4s  ", x->bytes, x->count, hk_dtype_name(o->dtype), redop,
           root);
    printf("%10.2f %10.2f %10.2f  %11.3f  %11.3f  %6llu  %13.2f  %s\n", x->p50_us, x->p99_us,
           x->min_us, bw, bw * r->bus_factor, (unsigned long long)x->wrong, x->predicted_us,
           x->algorithm ? x->algorithm : "-");
    fflush(stdout);
}

static void write_result(json_writer *json, const perf_run *r, const perf_result *x)
{
    const double bw = perf_algbw(x);
    json_write(json, "\n  {bytes:%zu count:%zu p50_us:%.3f p99_us:%.3f min_us:%.3f", x->bytes,
               x->count, x->p50_us, x->p99_us, x->min_us);
    json_write(json, "algbw_gbs:%.4f busbw_gbs:%.4f wrong:%llu calls:%zu", bw, bw * r->bus_factor,
               (unsigned long long)x->wrong, x->calls);
    json_write(json, "predicted_us:%.3f algorithm:%s mean_us:%.3f", x->predicted_us,
               x->algorithm ? x->algorithm : "", x->mean_us);
    json_write(json, x->pair[0] >= 0 ? "pair:[%d %d]}" : "}", x->pair[0], x->pair[1]);
}

static bool write_json(const perf_run *r)
{
    const perf_options *o = r->o;
    json_writer json = {.to = fopen(o->json, "w")};
    if (!json.to) return false;
    hk_stats_t s = {.size = sizeof s};
    hk_stats(r->comm, &s);
    json_write(&json, "{op:%s ranks:%d dtype:%s transport:%s", o->name, r->ranks,
               hk_dtype_name(o->dtype), transport_of(o));
    if (o->cuda) {
        json_write(&json, "device:%s gpus:[", "cuda");
        for (int rank = 0; rank < r->ranks; rank++)
            json_write(&json, "%s", r->gpus[rank].name);
        json_write(&json, "]");
    }
    json_write(&json, "sent_to_others:%llu results:[", (unsigned long long)s.links[1].bytes_sent);
    for (size_t i = 0; i < r->n; i++)
        write_result(&json, r, &r->results[i]);
    json_write(&json, "\n]}\n");
    return !fclose(json.to);
}

/* Prints the means as comment lines: scripts count the columns of the main table from both ends. */
static void print_means(const perf_run *r)
{
    puts("#\n# mean over the batch on the slowest rank; unlike p50 it counts the calls that block");
    printf("# %10s  %10s  %11s  %11s\n", "size(B)", "mean(us)", "algbw(GB/s)", "busbw(GB/s)");
    for (const perf_result *x = r->results; x < r->results + r->n; x++) {
        const double bw = x->mean_us > 0 ? x->moved / x->mean_us / 1e3 : 0;
        printf("# %10zu  %10.2f  %11.3f  %11.3f\n", x->bytes, x->mean_us, bw, bw * r->bus_factor);
    }
}

int perf_report_end(perf_run *r)
{
    uint64_t wrong = 0;
    double sum = 0;
    for (size_t i = 0; i < r->n; i++) {
        wrong += r->results[i].wrong;
        sum += perf_algbw(&r->results[i]) * r->bus_factor;
    }
    if (r->rank == 0 && !is_init(r)) {
        if (!r->o->matrix) print_means(r);
        printf("# Out of bounds values : %llu %s\n", (unsigned long long)wrong,
               wrong ? "FAILED" : "OK");
        printf("# Avg bus bandwidth    : %g\n", r->n ? sum / (double)r->n : 0.0);
    }
    hk_stats_t s = {.size = sizeof s};
    if (r->rank == 0 && r->o->options.wire && !hk_stats(r->comm, &s) && s.encoded_bytes)
        printf(
            "# Wire format %-9s: %.2f times fewer bytes, relative error %.2g, %.0f ms encoding\n",
            r->o->options.wire, (double)s.plain_bytes / (double)s.encoded_bytes, s.encoding_error,
            (double)s.encoding_ns / 1e6);
    if (r->rank == 0 && r->o->json && !write_json(r)) {
        fprintf(stderr, "hocket perf: cannot write '%s': %s\n", output_escaped(r->o->json),
                strerror(errno));
        return TOOL_USAGE;
    }
    if (!wrong) return TOOL_OK;
    /* A launcher ends the job at the first failing rank, so rank 0 must finish its report first. */
    fflush(stdout);
    perf_must(r->comm, "hk_barrier", hk_barrier(r->comm, NULL, NULL));
    return TOOL_WRONG_DATA;
}
