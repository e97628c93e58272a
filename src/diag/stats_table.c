/* SPDX-License-Identifier: Apache-2.0
 * Prints the table of HOCKET_STATS=1 when a communicator is destroyed. It is one write, so ranks do
 * not mix their lines. */
#include "diag/stats.h"

#include "base/escape.h"
#include "os/os.h"

#include <string.h>

static double us(uint64_t ns) { return (double)ns / 1e3; }

static void rows(hki_writer *p, const hki_stats *s)
{
    bool any = false;
    for (unsigned op = 0; op < HKI_OPS; op++) {
        const hki_tally *a = &s->tally[op];
        if (!a->durations.n) continue;
        if (!any)
            hki_append(p, "  %-16s %9s %14s %10s %10s  %10s %10s  %10s %10s\n", "operation",
                       "count", "bytes", "p50(us)", "p99(us)", "wait p50", "p99", "transfer",
                       "p99");
        any = true;
        hki_append(p, "  %-16s %9llu %14llu %10.1f %10.1f", hki_op_name((hki_op)op),
                   (unsigned long long)a->durations.n, (unsigned long long)a->bytes,
                   us(hki_histogram_at(&a->durations, 0.5)),
                   us(hki_histogram_at(&a->durations, 0.99)));
        if (!a->late.n)
            hki_append(p, "  %10s %10s  %10s %10s\n", "-", "-", "-", "-");
        else
            hki_append(p, "  %10.1f %10.1f  %10.1f %10.1f\n", us(hki_histogram_at(&a->late, 0.5)),
                       us(hki_histogram_at(&a->late, 0.99)),
                       us(hki_histogram_at(&a->transfers, 0.5)),
                       us(hki_histogram_at(&a->transfers, 0.99)));
    }
}

/* What the machine's interfaces moved meanwhile, whoever had them do it. */
static void interfaces(hki_writer *p, const hki_stats *s, double wall)
{
    hki_interface now[HKI_INTERFACES];
    const size_t n = hki_interfaces(now, HKI_INTERFACES);
    for (size_t i = 0; i < n; i++) {
        size_t k = 0;
        while (k < s->interfaces && strcmp(s->before[k].name, now[i].name))
            k++;
        if (k == s->interfaces) continue;
        const uint64_t sent = now[i].sent - s->before[k].sent,
                       received = now[i].received - s->before[k].received;
        if (!sent && !received) continue;
        hki_append(p, "  %s (all of the machine): sent %llu bytes, %.1f MB/s", now[i].name,
                   (unsigned long long)sent, (double)sent / 1e6 / wall);
        if (now[i].link)
            hki_append(p, ", %.1f %% of its link", 100 * (double)sent / (double)now[i].link / wall);
        hki_append(p, "; received %llu\n", (unsigned long long)received);
    }
}

void hki_stats_print(const hki_stats *s, const hk_stats_t *t, const char *who, uint32_t ranks)
{
    char text[8192];
    hki_writer p = {text, sizeof text, 0};
    const double wall = (double)t->elapsed_ns / 1e9,
                 share = t->elapsed_ns ? 100.0 / (double)t->elapsed_ns : 0;
    char name[256];
    hki_escape(name, sizeof name, who);
    hki_append(&p,
               "hocket stats: %s of %u, %.3f s: %.1f %% in spans, %.1f %% inside hocket (%.1f %% "
               "waiting), %.3f s CPU there, %.3f s of the progress thread\n",
               name, ranks, wall, share * (double)t->span_ns, share * (double)t->in_calls_ns,
               share * (double)t->waited_ns, (double)t->cpu_ns / 1e9,
               (double)t->progress_cpu_ns / 1e9);
    rows(&p, s);
    for (const hk_link_stats *l = t->links; l < t->links + HKI_COUNT(t->links); l++)
        if (l->messages_sent || l->messages_received)
            hki_append(&p, "  %s: sent %llu bytes in %llu messages, received %llu in %llu\n",
                       l->transport, (unsigned long long)l->bytes_sent,
                       (unsigned long long)l->messages_sent, (unsigned long long)l->bytes_received,
                       (unsigned long long)l->messages_received);
    if (t->zero_copy_bytes)
        hki_append(&p, "  zero-copy: %llu of the bytes sent\n",
                   (unsigned long long)t->zero_copy_bytes);
    if (t->saved_bytes)
        hki_append(&p, "  lossless compression: saved %llu of the bytes sent\n",
                   (unsigned long long)t->saved_bytes);
    if (t->encoded_bytes)
        hki_append(
            &p,
            "  wire formats: %llu bytes became %llu, %.3f s to encode, decode and reduce; relative "
            "error of the last sum %.2g\n",
            (unsigned long long)t->plain_bytes, (unsigned long long)t->encoded_bytes,
            (double)t->encoding_ns / 1e9, t->encoding_error);
    if (wall > 0) interfaces(&p, s, wall);
    if (t->trace_dropped)
        hki_append(&p, "  %llu events of the trace or spans lost\n",
                   (unsigned long long)t->trace_dropped);
    if (hki_file_write(2, text, strlen(text))) {
    } /* a table that cannot be written must not stop the job */
}
