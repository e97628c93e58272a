/* SPDX-License-Identifier: Apache-2.0
 * Each check proposes a change, and reports a problem if the replay predicts that it is worth it.
 * docs/reference/metrics.md describes the checks.
 *
 * At least 75 % of the steps must show half of the gain that is needed.
 * - straggler: a rank must be late more often than chance explains.
 * - compression: tries bf16, and prefers fp8 if that is 10 % faster. For DDP it prefers lowrank
 *   if that is another 20 % faster, assuming 1/16 of fp8's traffic.
 * - accumulation: comes after the other remedies. It is not offered to a PyTorch job on one
 *   host, whose settings gain more.
 *
 * `combined` does not add to the number of problems. */
#include "doctor/trace_checks.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#define MIB 1048576.0
/* The speedups that make a change worthwhile: if it keeps the results, and if it changes them. */
#define WORTHWHILE 1.10
#define WORTHWHILE_LOSSY 1.20
#define MICRO_BATCHES 4
#define LOW_RANK_NS 6.0 /* of one core, to factor and restore an element of the gradients */
#define SMALLEST_BUCKET_MIB 0.25
#define BUCKET_SIZES 11      /* each twice the one before */
#define LATE_STEP_SHARE 0.1  /* by which a straggler is late in three steps of four */
#define PAUSE_STEP_SHARE 0.3 /* by which a rank is late after a pause; less is jitter */

/* The gradient reductions of the median sampled step. */
typedef struct trace_gradients {
    const hk_tool_event *largest; /* NULL: there are none */
    size_t count;
    double bytes, between_ns; /* between_ns: computation from the first to the last */
    bool consecutive, blocking;
} trace_gradients;

typedef struct trace_checker {
    const trace_job *job;
    checklist *list;
    checklist settings; /* follow the other checks, whose places scripts may rely on */
    const trace_analysis *analysis;
    trace_steps steps;
    trace_sites sites;
    trace_network network;
    trace_gradients gradients;
    bool *stragglers;     /* by rank */
    trace_change advised; /* the remedies of all problems */
} trace_checker;

static trace_gain gain_of(trace_checker *c, trace_change change)
{
    return trace_replay(&c->steps, &c->network, &change);
}

/* A few slow steps can raise the mean, so most steps must reach half of the gain that is needed. */
static bool worthwhile(trace_gain gain, double speedup)
{
    return gain.speedup >= speedup && gain.reliable >= (1 + speedup) / 2;
}

static trace_gain gain_over(trace_gain gain, trace_gain base)
{
    return (trace_gain){gain.speedup / base.speedup, gain.reliable / base.reliable};
}

/* Makes the item a problem if the gain is worthwhile. Returns whether it is. */
static bool judge(checklist_item *item, trace_gain gain, double speedup)
{
    if (!worthwhile(gain, speedup)) return false;
    item->verdict = CHECKLIST_PROBLEM;
    item->speedup = gain.speedup;
    return true;
}

static bool skip(checklist_item *item, const char *reason)
{
    if (reason) checklist_set(item, CHECKLIST_SKIPPED, "%s", reason);
    return reason;
}

static bool has_verdict(const checklist *list, const char *name, checklist_verdict verdict)
{
    for (size_t i = 0; i < list->n; i++)
        if (!strcmp(list->items[i].name, name)) return list->items[i].verdict == verdict;
    return false;
}

/* ---- Gradients */

static trace_gradients gradients_of(const trace_step *step)
{
    trace_gradients g = {.consecutive = true};
    size_t blocking = 0;
    for (const trace_collective *at = step->first; at < step->first + step->n; at++) {
        const hk_tool_event *e = at->uses->event;
        g.consecutive &= at->gradient ? !strcmp(hki_op_name(e->op), "all_reduce") : !g.count;
        if (!at->gradient) continue;
        if (g.count++) g.between_ns += at->entry_ns - trace_resume_ns(at - 1, at[-1].entry_ns);
        g.bytes += (double)e->bytes;
        blocking += at->waits && at->slack_ns < at->transfer_ns / 2;
        if (!g.largest || e->bytes > g.largest->bytes) g.largest = e;
    }
    g.blocking = 4 * blocking > 3 * g.count;
    return g;
}

static int by_time_between(const void *a, const void *b)
{
    return tool_ascending(&((const trace_gradients *)a)->between_ns,
                          &((const trace_gradients *)b)->between_ns);
}

static void find_gradients(trace_checker *c)
{
    const size_t n = c->steps.nsample;
    trace_gradients *all = tool_alloc(n * sizeof *all);
    size_t blocking = 0;
    bool consecutive = true;
    for (size_t i = 0; i < n; i++) {
        all[i] = gradients_of(&c->steps.sample[i]);
        blocking += all[i].blocking;
        consecutive &= all[i].consecutive;
    }
    qsort(all, n, sizeof *all, by_time_between);
    c->gradients = all[n / 2];
    c->gradients.consecutive = consecutive;
    /* DDP with a single bucket waits for it at once, but its calls do not block. */
    c->gradients.blocking = 2 * blocking > n && !c->analysis->total.steps;
    free(all);
}

static const char *without_gradients(const trace_checker *c)
{
    return c->gradients.largest ? NULL : "the steps have no reduction of 1 KiB of floats or more";
}

static const char *without_buckets(const trace_checker *c)
{
    if (c->steps.is_factored) return "the gradients are sent as low-rank factors";
    if (c->gradients.largest && !c->gradients.consecutive)
        return "the gradients are not reduced by consecutive all_reduces, as with FSDP";
    return without_gradients(c);
}

static const char *without_links(const trace_checker *c)
{
    if (c->network.hosts > 1) return NULL;
    return c->network.layout_recorded ? "all ranks are on one host"
                                      : "all ranks are on one machine, and this older trace does "
                                        "not record emulated hosts";
}

/* Sets the largest bucket size that is within 1 % of the best. Returns its gain. */
static trace_gain choose_bucket(trace_checker *c, trace_change *change)
{
    trace_gain gains[BUCKET_SIZES];
    double best = 0;
    int n = 0;
    do {
        change->bucket_bytes = ldexp(SMALLEST_BUCKET_MIB * MIB, n);
        gains[n] = gain_of(c, *change);
        best = fmax(best, gains[n].speedup);
    } while (++n < BUCKET_SIZES && change->bucket_bytes < c->gradients.bytes);
    while (--n > 0 && gains[n].speedup < 0.99 * best) {
    }
    change->bucket_bytes = ldexp(SMALLEST_BUCKET_MIB * MIB, n);
    return gains[n];
}

/* ---- The checks */

/* Adds each rank's delay behind the median rank at the collectives that the program waits for. */
static void add_delays(const trace_checker *c, const trace_step *step, double *delay_ns)
{
    const uint32_t ranks = c->steps.ranks;
    double *entries = tool_alloc(ranks * sizeof *entries);
    const double doubt_ns = (double)c->job->doubt_ns;
    for (const trace_collective *at = step->first; at < step->first + step->n; at++) {
        if (!at->waits) continue;
        for (uint32_t rank = 0; rank < ranks; rank++)
            entries[rank] = (double)at->uses[rank].event->begin_ns;
        qsort(entries, ranks, sizeof *entries, tool_ascending);
        for (uint32_t rank = 0; rank < ranks; rank++) {
            const double behind_ns = (double)at->uses[rank].event->begin_ns -
                                     entries[(ranks - 1) / 2];
            delay_ns[rank] += copysign(fmax(0, fabs(behind_ns) - doubt_ns), behind_ns);
        }
    }
    free(entries);
}

/* Marks the stragglers and returns their number. `worst` is the latest rank in any case. `at_times`
 * counts the ranks that are late in several steps. */
static uint32_t find_stragglers(trace_checker *c, uint32_t *worst, double *worst_ns,
                                uint32_t *at_times)
{
    const size_t ranks = c->steps.ranks, n = c->steps.nsample;
    double *delay_ns = tool_alloc(ranks * n * sizeof *delay_ns);
    uint32_t count = 0;
    for (size_t i = 0; i < n; i++)
        add_delays(c, &c->steps.sample[i], delay_ns + i * ranks);
    double *own = tool_alloc(n * sizeof *own);
    *worst = 0;
    *worst_ns = 0;
    for (uint32_t rank = 0; rank < ranks; rank++) {
        double on_time = 0;
        for (size_t i = 0; i < n; i++) {
            own[i] = delay_ns[i * ranks + rank];
            on_time += own[i] <= 0;
        }
        /* A sign test at three standard deviations: by chance, a rank is late in half the steps. */
        const bool significant = !on_time || (double)n - 2 * on_time >= 3 * sqrt((double)n);
        qsort(own, n, sizeof *own, tool_ascending);
        c->stragglers[rank] = significant && own[n / 4] > LATE_STEP_SHARE * c->steps.step_ns;
        *at_times += own[n - 2] > LATE_STEP_SHARE * c->steps.step_ns;
        count += c->stragglers[rank];
        if (own[n / 2] <= *worst_ns) continue;
        *worst = rank;
        *worst_ns = own[n / 2];
    }
    free(own);
    free(delay_ns);
    return count;
}

/* Entry times overstate a delay if ranks run ahead, as the roots of broadcasts do. Traced steps
 * show how long anyone has really waited. */
static double bounded_delay_ns(const trace_checker *c, double delay_ns)
{
    const trace_training *t = &c->analysis->training;
    if (!t->steps || c->network.hosts > 1) return delay_ns; /* links can hide part of a wait */
    double share = 0;
    for (size_t k = 0; k < c->analysis->nranks; k++)
        share += c->analysis->ranks[k].training.part_ns[PART_WAIT] / t->step_ns;
    return fmin(delay_ns, share * c->steps.step_ns);
}

static void check_straggler(trace_checker *c, checklist_item *item)
{
    if (c->job->has_untied_clock && skip(item, "the hosts' clocks could not be aligned")) return;
    uint32_t worst, at_times = 0;
    double late_ns;
    const uint32_t count = find_stragglers(c, &worst, &late_ns, &at_times);
    late_ns = bounded_delay_ns(c, late_ns);
    const double waiting = trace_percent(c->analysis->total.wait_ns, c->analysis->total.time_ns);
    if (!count && at_times > 1) {
        checklist_set(
            item, CHECKLIST_OK,
            "%u ranks take turns at being late, and %zu steps show no straggler; waiting took "
            "%.0f %% of the time",
            at_times, c->steps.nsample, waiting);
        if (waiting >= 100 * LATE_STEP_SHARE)
            checklist_remedy(item, "even out the steps on all ranks: prefetch input with more "
                                   "DataLoader workers, and batch samples of similar size");
        return;
    }
    const uint32_t owner = c->job->files[c->steps.collectives->uses[worst].file].owner;
    const trace_owner *who = &c->job->owners[owner];
    char others[48] = "", group[64] = "";
    if (count > 1) snprintf(others, sizeof others, "; %u ranks are late in most steps", count);
    if (c->steps.ranks < c->job->nowners)
        snprintf(group, sizeof group, " of the %u in the busiest communicator", c->steps.ranks);
    checklist_set(
        item, CHECKLIST_OK,
        "rank %u is the latest%s, by %.1f ms in a step of %.1f ms; waiting for it took %.0f %% of "
        "the time%s",
        who->rank, group, late_ns / 1e6, c->steps.step_ns / 1e6,
        trace_percent(c->analysis->ranks[owner].figures.caused_ns, c->analysis->total.time_ns),
        others);
    if (!count || count == c->steps.ranks) return;
    trace_gain gain = gain_of(c, (trace_change){.stragglers = c->stragglers});
    /* The replay also drops the stragglers' jitter, which no remedy removes. */
    if (late_ns < c->steps.step_ns)
        gain.speedup = fmin(gain.speedup, c->steps.step_ns / (c->steps.step_ns - late_ns));
    if (!judge(item, gain, WORTHWHILE)) return;
    c->advised.stragglers = c->stragglers;
    checklist_remedy(item,
                     "give rank %u (host %s, pid %d) no more work than the others, such as input "
                     "or logging, and check its CPU binding and its host's load",
                     who->rank, who->host, who->pid);
}

/* Reports pauses that hit different ranks in different steps. Returns the predicted speedup. */
static double check_pauses(trace_checker *c)
{
    const size_t ranks = c->steps.ranks;
    double *delay_ns = tool_alloc(ranks * sizeof *delay_ns), sum_ns = 0;
    size_t *pauses = tool_alloc(ranks * sizeof *pauses), steps = 0, pausing = 0;
    for (size_t i = 0; i < c->steps.nsample; i++) {
        memset(delay_ns, 0, ranks * sizeof *delay_ns);
        add_delays(c, &c->steps.sample[i], delay_ns);
        size_t last = 0;
        for (size_t rank = 1; rank < ranks; rank++)
            if (delay_ns[rank] > delay_ns[last]) last = rank;
        if (c->stragglers[last] || delay_ns[last] < PAUSE_STEP_SHARE * c->steps.step_ns) continue;
        sum_ns += delay_ns[last];
        steps++;
        pausing += ++pauses[last] == 2;
    }
    free(pauses);
    free(delay_ns);
    const double share = fmin(0.99, bounded_delay_ns(c, sum_ns / (double)c->steps.nsample) /
                                        c->steps.step_ns);
    if (pausing < 2 || 1 / (1 - share) < WORTHWHILE_LOSSY) return 1;
    checklist_item *item = checklist_add(c->list, "pauses");
    checklist_set(item, CHECKLIST_PROBLEM,
                  "%zu ranks pause in turn, for %.1f ms in %zu of %zu steps, and all others wait",
                  pausing, sum_ns / (double)steps / 1e6, steps, c->steps.nsample);
    checklist_remedy(item,
                     "remove the pauses, or let all ranks take them in the same step. Common "
                     "causes are garbage collection (call gc.freeze() before the loop), input "
                     "(add DataLoader workers) and batches of unequal size");
    return item->speedup = 1 / (1 - share);
}

static const hk_tool_event *largest_collective(const trace_step *step)
{
    const hk_tool_event *largest = step->first->uses->event;
    for (const trace_collective *at = step->first; at < step->first + step->n; at++)
        if (at->uses->event->bytes > largest->bytes) largest = at->uses->event;
    return largest;
}

static const char *without_topology(const trace_checker *c)
{
    if (c->network.is_uplink_bound) return NULL;
    if (c->network.hosts == c->network.ranks) return "each host has one rank";
    if (c->network.ranks > TRACE_PLANNED_RANKS) return "too many ranks to compare the plans";
    if (c->network.unequal_links)
        return "the link rates differ, so hocket chooses by predicted time";
    return without_links(c);
}

static void check_topology(trace_checker *c, checklist_item *item)
{
    if (skip(item, without_topology(c))) return;
    const hk_tool_event *e = largest_collective(&c->steps.sample[c->steps.nsample / 2]);
    const trace_route ran = *trace_network_route(&c->network, e, TRACE_RECORDED, NULL);
    const trace_route best = *trace_network_route(&c->network, e, TRACE_DEFAULT, NULL);
    checklist_set(item, CHECKLIST_OK,
                  "%s ran as %s on %u hosts, with %.2f times the %slink traffic of the default, %s",
                  hki_op_name(e->op), ran.algorithm, c->network.hosts,
                  best.traffic > 0 ? ran.traffic / best.traffic : 1,
                  c->network.is_uplink_bound ? "up" : "", best.algorithm);
    if (!judge(item, gain_of(c, (trace_change){.choice = TRACE_DEFAULT}), WORTHWHILE)) return;
    if (!c->advised.choice) c->advised.choice = TRACE_DEFAULT;
    checklist_remedy(item,
                     "unset HOCKET_ALGO, or the algorithm option of the group or call. "
                     "HOCKET_DETERMINISM=strict and HOCKET_TRANSPORT=tcp also rule out %s. Sums "
                     "may change in their last bits",
                     best.algorithm);
}

/* Without HOCKET_SITE, the order of a sum does not follow the sites. */
static void check_sites(trace_checker *c)
{
    if (!c->network.is_uplink_bound || c->sites.are_declared) return;
    const hk_tool_event *e = largest_collective(&c->steps.sample[c->steps.nsample / 2]);
    const double detected = trace_network_route(&c->network, e, TRACE_DEFAULT, NULL)->traffic;
    const double declared = trace_network_route(&c->network, e, TRACE_DECLARED, NULL)->traffic;
    checklist_item *item = checklist_add(&c->settings, "sites");
    checklist_set(
        item, CHECKLIST_OK,
        "%u sites were detected but not declared, so %s has %.2f times the uplink traffic",
        c->network.sites, hki_op_name(e->op), declared > 0 ? detected / declared : 1);
    const trace_gain gain = gain_of(c, (trace_change){.choice = TRACE_DECLARED});
    const trace_gain base = gain_of(c, (trace_change){.choice = TRACE_DEFAULT});
    if (!judge(item, gain_over(gain, base), WORTHWHILE)) return;
    c->advised.choice = TRACE_DECLARED;
    checklist_remedy(item, "set HOCKET_SITE=auto on all ranks, or to the name of each host's rack "
                           "or zone. Sums then depend on the sites in their last bits");
}

static void check_bucket_size(trace_checker *c, checklist_item *item)
{
    if (skip(item, without_buckets(c))) return;
    const trace_gradients *g = &c->gradients;
    checklist_set(
        item, CHECKLIST_OK,
        "%.4g MiB per step in %zu all_reduce%s of up to %.4g MiB; each has %.3g ms of latency",
        g->bytes / MIB, g->count, g->count == 1 ? "" : "s", (double)g->largest->bytes / MIB,
        c->network.latency_ns / 1e6);
    /* Blocking calls gain only from fusion, and a single one stays as it is. */
    if (g->blocking && g->count == 1) return;
    trace_change change = {0};
    const trace_gain gain = choose_bucket(c, &change);
    const bool larger = change.bucket_bytes > g->bytes / (double)g->count;
    /* Within a host, the traced phases show better what overlap costs. */
    if (c->network.hosts == 1 && c->analysis->training.steps &&
        (!larger || has_verdict(&c->settings, "ddp-copies", CHECKLIST_PROBLEM)))
        return;
    if (!judge(item, gain, WORTHWHILE)) return;
    c->advised.bucket_bytes = change.bucket_bytes;
    checklist_remedy(item,
                     "use %s gradient buckets: DistributedDataParallel(bucket_cap_mb=%g), or in C "
                     "hk_buckets_config.bucket_bytes = %.0f (hocket/train.h)",
                     larger ? "larger" : "smaller", change.bucket_bytes / MIB, change.bucket_bytes);
}

static void check_overlap(trace_checker *c, checklist_item *item)
{
    const trace_gradients *g = &c->gradients;
    if (skip(item, without_buckets(c))) return;
    const bool late = g->count > 1 && !c->analysis->total.steps &&
                      g->between_ns < 0.02 * c->steps.step_ns;
    const char *cause = c->network.hosts == 1
                            ? "; within a host it is CPU time, which overlap cannot hide"
                        : g->blocking                 ? "; the all_reduces block"
                        : late                        ? "; the all_reduces start after backward"
                        : c->advised.bucket_bytes > 0 ? "; see bucket-size"
                                                      : "";
    const trace_figures *total = &c->analysis->total;
    checklist_set(item, CHECKLIST_OK, "computation hides %.0f %% of the communication%s",
                  trace_percent(total->hidden_ns, total->in_flight_ns), cause);
    if (c->network.hosts == 1 || (!g->blocking && !late)) return;
    trace_change change = {.overlapped = true};
    const trace_gain gain = choose_bucket(c, &change);
    const trace_gain fused = gain_of(c, (trace_change){.bucket_bytes = c->advised.bucket_bytes});
    if (!worthwhile(gain_over(gain, fused), WORTHWHILE) || !judge(item, gain, WORTHWHILE)) return;
    c->advised.overlapped = true;
    c->advised.bucket_bytes = change.bucket_bytes;
    checklist_remedy(item,
                     "if these are gradients, reduce them during backward: "
                     "DistributedDataParallel(bucket_cap_mb=%g), or in C hk_buckets_ready with "
                     "bucket_bytes = %.0f (hocket/train.h)",
                     change.bucket_bytes / MIB, change.bucket_bytes);
}

/* Returns whether it has. Training may then need more steps, so it must clearly beat fp8. */
static bool advise_low_rank(trace_checker *c, checklist_item *item, const char *codec)
{
    const trace_training *t = &c->analysis->training;
    const double parameter_bytes = (double)t->counters[COUNTER_PARAMETER_BYTES];
    /* Fewer bytes are factors already, or a communication hook has converted them. */
    if (!trace_is_ddp(t, c->analysis->ranks) || !c->gradients.consecutive || parameter_bytes <= 0 ||
        c->gradients.bytes < 0.75 * parameter_bytes)
        return false;
    const double cores = (double)hki_min(t->counters[COUNTER_THREADS], t->counters[COUNTER_CPUS]);
    const trace_change low_rank = {.wire = "fp8", .low_rank_ns = LOW_RANK_NS / fmax(1, cores)};
    const trace_change fp8 = {.wire = codec ? NULL : "fp8",
                              .bucket_bytes = c->advised.bucket_bytes};
    const trace_gain gain = gain_of(c, low_rank), rival = gain_of(c, fp8);
    if (!worthwhile(gain_over(gain, rival), WORTHWHILE_LOSSY) ||
        !judge(item, gain, WORTHWHILE_LOSSY))
        return false;
    c->advised.wire = low_rank.wire;
    c->advised.low_rank_ns = low_rank.low_rank_ns;
    char alternative[64] = "";
    if (!codec)
        snprintf(alternative, sizeof alternative, "; fp8 is more exact, with a speedup of %.2f",
                 rival.speedup);
    checklist_remedy(item,
                     "set HOCKET_GRADIENT_WIRE=lowrank, and register no communication hook. "
                     "Training may need more steps, so compare the loss "
                     "(docs/guides/slow-networks.md)%s",
                     alternative);
    return true;
}

static void check_compression(trace_checker *c, checklist_item *item)
{
    if (skip(item, without_links(c)) || skip(item, without_gradients(c))) return;
    if (c->sites.are_declared && c->network.sites == 1 &&
        skip(item, "the hosts are in one site (HOCKET_SITE), where no codec applies"))
        return;
    const hk_tool_event *e = c->gradients.largest;
    const char *codec = c->steps.is_factored ? "low-rank factors" : trace_codec(e);
    checklist_set(item, CHECKLIST_OK, "gradients are sent as %s, at %.3g Gbit/s per %s",
                  codec ? codec : hk_dtype_name(e->dtype), 8 / c->network.byte_ns,
                  c->network.is_uplink_bound ? "uplink" : "host");
    if (e->dtype != HK_F32 && e->dtype != HK_F16 && e->dtype != HK_BF16) return;
    if (advise_low_rank(c, item, codec) || codec) return;
    const trace_gain fp8 = gain_of(c, (trace_change){.wire = "fp8"});
    const trace_gain half = e->dtype == HK_F32 ? gain_of(c, (trace_change){.wire = "bf16"})
                                               : (trace_gain){1, 1};
    const bool half_suffices = worthwhile(half, WORTHWHILE_LOSSY) &&
                               fp8.speedup < WORTHWHILE * half.speedup;
    if (!judge(item, half_suffices ? half : fp8, WORTHWHILE_LOSSY)) return;
    const char *wire = c->advised.wire = half_suffices ? "bf16" : "fp8";
    const trace_route ran = *trace_network_route(&c->network, e, TRACE_RECORDED, NULL);
    const bool forced =
        strcmp(ran.algorithm,
               trace_network_route(&c->network, e, TRACE_DEFAULT, NULL)->algorithm) &&
        strcmp(ran.algorithm, trace_network_route(&c->network, e, TRACE_RECORDED, wire)->algorithm);
    char alternative[64] = "";
    if (!half_suffices && half.speedup > 1)
        snprintf(alternative, sizeof alternative, "; bf16 is more exact, with a speedup of %.2f",
                 half.speedup);
    checklist_remedy(item,
                     "set HOCKET_GRADIENT_WIRE=%s%s. Without DDP or FSDP2 on CPUs, use "
                     "hk_buckets_config.wire, or HOCKET_WIRE=%s if the program does not average "
                     "weights. This changes the numerics, so compare the loss "
                     "(docs/guides/slow-networks.md)%s",
                     wire, forced ? " and unset HOCKET_ALGO, if it is set" : "", wire, alternative);
}

static void check_accumulation(trace_checker *c, checklist_item *item)
{
    if (skip(item, without_gradients(c))) return;
    const trace_gain gain = gain_of(c, (trace_change){.micro_batches = MICRO_BATCHES});
    const double share = (1 - 1 / gain.speedup) * MICRO_BATCHES / (MICRO_BATCHES - 1);
    checklist_set(
        item, CHECKLIST_OK,
        "reducing and applying gradients takes %.0f %% of a step of %.1f ms (%zu steps%s)",
        100 * fmin(share, 1), c->steps.step_ns / 1e6, c->steps.regular,
        c->analysis->partial ? " of a partial trace" : "");
    /* Within a host, the program's settings gain more, and do not change the training. */
    if (c->analysis->training.steps && c->network.hosts == 1) return;
    item->speedup = gain.speedup;
    const trace_gain others = gain_of(c, c->advised);
    trace_change all = c->advised;
    all.micro_batches = MICRO_BATCHES;
    /* It is the last resort: no problem if the other remedies leave too little to gain. */
    if (!worthwhile(gain_over(gain_of(c, all), others), WORTHWHILE_LOSSY) ||
        !judge(item, gain, WORTHWHILE_LOSSY)) {
        if (worthwhile(gain, WORTHWHILE_LOSSY))
            checklist_remedy(item,
                             "no_sync over %d micro-batches would change the batch size, and "
                             "gains little after the remedies above",
                             MICRO_BATCHES);
        return;
    }
    c->advised = all;
    checklist_remedy(item,
                     "accumulate %d micro-batches per step: DDP's no_sync(), or in C "
                     "hk_buckets_no_sync. This multiplies the batch size by %d, so retune the "
                     "learning rate; the speedup is in samples per second",
                     MICRO_BATCHES, MICRO_BATCHES);
}

/* Returns the speedup of two changes that save different parts of a step. */
static double combine(double a, double b) { return 1 / fmax(1 / a + 1 / b - 1, 0.5 / (a * b)); }

/* `local` is the speedup of the remedies that the replay does not model. */
static double total_speedup(trace_checker *c, trace_change change, double local)
{
    const double replayed = c->stragglers ? gain_of(c, change).speedup : 1;
    const bool has_slow_input = has_verdict(c->list, "straggler", CHECKLIST_PROBLEM) &&
                                has_verdict(c->list, "input", CHECKLIST_PROBLEM); /* one cause */
    return change.micro_batches || has_slow_input ? fmax(replayed, local)
                                                  : combine(replayed, local);
}

/* Speedups do not multiply, because the remedies shorten the same transfers. */
static void add_combination(trace_checker *c, double local)
{
    char problems[256] = "";
    for (size_t i = 0, used = 0; i < c->list->n; i++, used = strlen(problems))
        if (c->list->items[i].verdict == CHECKLIST_PROBLEM)
            snprintf(problems + used, sizeof problems - used, "%s%s", used ? ", " : "",
                     c->list->items[i].name);
    trace_change exact = c->advised;
    exact.wire = NULL;
    exact.low_rank_ns = 0;
    exact.micro_batches = 0;
    checklist_item *item = checklist_add(c->list, "combined");
    checklist_set(item, CHECKLIST_PROBLEM, "%zu problems: %s", checklist_problems(c->list),
                  problems);
    item->speedup = total_speedup(c, c->advised, local);
    const double exact_speedup = total_speedup(c, exact, local);
    if (exact_speedup >= WORTHWHILE && exact_speedup < item->speedup)
        checklist_remedy(item,
                         "apply all remedies above; without compression and accumulation, the "
                         "speedup is %.2f",
                         exact_speedup);
    else
        checklist_remedy(item, "apply all remedies above");
}

void trace_checklist(const trace_job *job, const trace_analysis *analysis,
                     const trace_options *options, checklist *list)
{
    static const struct {
        const char *name;
        void (*run)(trace_checker *, checklist_item *);
    } checks[] = {{"straggler", check_straggler},     {"topology", check_topology},
                  {"bucket-size", check_bucket_size}, {"overlap", check_overlap},
                  {"compression", check_compression}, {"accumulation", check_accumulation}};
    trace_checker *c = tool_alloc(sizeof *c);
    c->job = job;
    c->list = list;
    c->analysis = analysis;
    c->sites = trace_sites_find(job);
    const char *without_steps = trace_steps_find(job, analysis, &c->steps);
    if (!without_steps) {
        c->stragglers = tool_alloc(c->steps.ranks * sizeof *c->stragglers);
        trace_network_fit(job, &c->steps, options, &c->sites, &c->network);
        find_gradients(c);
    }
    double local = trace_check_settings(job, analysis, &c->network, &c->settings);
    local = combine(local, trace_check_placement(job, analysis, options, &c->sites, &c->settings));
    check_sites(c);
    for (size_t i = 0; i < sizeof checks / sizeof *checks; i++) {
        checklist_item *item = checklist_add(list, checks[i].name);
        if (!skip(item, without_steps)) checks[i].run(c, item);
    }
    const bool pauses_have_cause = has_verdict(&c->settings, "gc", CHECKLIST_PROBLEM) ||
                                   has_verdict(&c->settings, "threads", CHECKLIST_PROBLEM);
    if (!without_steps && !has_verdict(list, "straggler", CHECKLIST_SKIPPED) && !pauses_have_cause)
        local = combine(local, check_pauses(c));
    checklist_sort(&c->settings);
    for (size_t i = 0; i < c->settings.n; i++)
        list->items[list->n++] = c->settings.items[i];
    if (checklist_problems(list) > 1) add_combination(c, local);
    free(c->stragglers);
    free(c->sites.of);
    free(c->network.layout);
    free(c->network.declared_layout);
    free(c->steps.collectives);
    free(c->steps.sample);
    free(c);
}
