/* SPDX-License-Identifier: Apache-2.0 */
#include "trace_analysis.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#define BUCKET_BYTES 16384 /* smaller all_reduces are statistics, as of batch normalization */
#define MAX_FAULT_NS 10000 /* more system time per fault has another cause, such as yielding */
/* The estimate starts from so many faults at a typical cost, since few ticks say little. */
#define PRIOR_FAULTS 10000.0
#define PRIOR_FAULT_NS 1500

const char *const step_part_names[STEP_PARTS] = {"input",    "fwd+bwd", "optimizer", "copies",
                                                 "transfer", "waiting", "other"};

static const struct {
    const char *name;
    step_part part;
} phases[STEP_PHASES] = {
    [PHASE_OTHER] = {"other", PART_OTHER},
    [PHASE_INPUT] = {"input", PART_INPUT},
    [PHASE_LOADER] = {"DataLoader", PART_INPUT},
    [PHASE_WORKERS] = {"DataLoader workers", PART_INPUT},
    [PHASE_COMPUTE] = {"forward and backward", PART_COMPUTE},
    [PHASE_OPTIMIZER] = {"optimizer", PART_OPTIMIZER},
    [PHASE_ZERO_GRAD] = {"zero_grad", PART_OPTIMIZER},
    [PHASE_TO_BUCKET] = {"DDP copy to bucket", PART_COPIES},
    [PHASE_FROM_BUCKET] = {"DDP copy from bucket", PART_COPIES},
    [PHASE_FSDP_FORWARD] = {"FSDP forward all_gather", PART_COPIES},
    [PHASE_FSDP_BACKWARD] = {"FSDP backward all_gather", PART_COPIES},
    [PHASE_FSDP_REDUCE] = {"FSDP reduce_scatter", PART_COPIES},
};

static const char *const counter_names[STEP_COUNTERS] = {
    [COUNTER_STEP] = "step",
    [COUNTER_GC_NS] = "gc ns",
    [COUNTER_FULL_GC_NS] = "full gc ns",
    [COUNTER_GC_FROZEN] = "gc frozen",
    [COUNTER_THREADS] = "threads",
    [COUNTER_CPUS] = "cpus",
    [COUNTER_CORES] = "cores",
    [COUNTER_CPU_SET] = "cpu set",
    [COUNTER_DEFAULT_MALLOC] = "default malloc",
    [COUNTER_AVAILABLE_BYTES] = "available bytes",
    [COUNTER_PARAMETERS] = "parameters",
    [COUNTER_PARAMETER_BYTES] = "parameter bytes",
    [COUNTER_LARGEST_BYTES] = "largest parameter bytes",
    [COUNTER_UNFUSED_BYTES] = "unfused Adam bytes",
    [COUNTER_SHARDABLE] = "shardable optimizer",
    [COUNTER_NOT_FULLY_SHARDED] = "not fully sharded",
    [COUNTER_COULD_OVERLAP] = "could overlap",
};

void trace_training_find(const trace_job *job, uint32_t owner, trace_training *t)
{
    size_t n, ends = 0;
    trace_use *events = trace_events(job, owner, HK_EVENT_COUNTER, HK_EVENT_COUNTER, &n);
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        int k = 0;
        while (k < STEP_COUNTERS && strcmp(e->name, counter_names[k]) != 0)
            k++;
        if (k < STEP_COUNTERS) t->counters[k] = e->bytes;
        if (k == COUNTER_GC_NS && ends) t->gc_ns += (double)e->bytes;
        if (k == COUNTER_FULL_GC_NS && ends) t->full_gc_ns += (double)e->bytes;
        if (k != COUNTER_STEP) continue;
        if (!ends++) t->from_ns = e->begin_ns;
        t->to_ns = e->begin_ns;
    }
    free(events);
    if (t->to_ns == t->from_ns) return;
    t->steps = ends - 1;
    t->step_ns = (double)(t->to_ns - t->from_ns) / (double)t->steps;
    t->gc_ns /= (double)t->steps;
    t->full_gc_ns /= (double)t->steps;
}

/* Returns how much of the range the flat set covers. Ranges come in order; `at` keeps the place. */
static double covered_ns(const trace_intervals *set, size_t *at, double from, double to)
{
    double ns = 0;
    while (*at < set->n && (double)set->at[*at].to <= from)
        ++*at;
    for (size_t i = *at; i < set->n && (double)set->at[i].from < to; i++)
        ns += fmin(to, (double)set->at[i].to) - fmax(from, (double)set->at[i].from);
    return ns;
}

int trace_phase_of(const hk_tool_event *e)
{
    int k = STEP_PHASES - 1;
    while (k > PHASE_OTHER && strcmp(e->name, phases[k].name) != 0)
        k--;
    return k;
}

/* The kernel samples system time at its ticks, so short phases get theirs from their fault count.
 * The cost of a fault comes from the phases that make no other system calls to speak of. */
static void sum_phases(const trace_use *events, size_t n, trace_rank *rank)
{
    trace_training *t = &rank->training;
    const double steps = (double)t->steps;
    double faults[STEP_PHASES] = {0}, timed_faults = PRIOR_FAULTS;
    double system_ns = PRIOR_FAULTS * PRIOR_FAULT_NS;
    size_t exposed_at = 0, wait_at = 0;
    int k = PHASE_OTHER;
    for (size_t i = 0; i < n && events[i].event->begin_ns < t->to_ns; i++) {
        const hk_tool_event *e = events[i].event;
        if (e->end_ns <= t->from_ns) continue;
        if (trace_is_collective(e)) {
            t->phases[k].operation_bytes += (double)e->bytes / steps;
            t->phases[k].largest_bytes = fmax(t->phases[k].largest_bytes, (double)e->bytes);
        }
        if (k == PHASE_COMPUTE && trace_is_collective(e) && e->bytes >= BUCKET_BYTES)
            t->buckets += !strcmp(hki_op_name(e->op), "all_reduce") / steps;
        if (e->kind != HK_EVENT_PHASE) continue;
        k = trace_phase_of(e);
        const double from = fmax((double)e->begin_ns, (double)t->from_ns);
        const double to = fmin((double)e->end_ns, (double)t->to_ns);
        const double cpu_ns = fmin((double)(e->started_ns - e->begin_ns), to - from);
        double exposed_ns = covered_ns(&rank->exposed, &exposed_at, from, to);
        /* DDP copies from the first buckets while the last ones are in flight. */
        if (k == PHASE_FROM_BUCKET) exposed_ns = fmin(exposed_ns, to - from - cpu_ns);
        const double wait_ns = fmin(exposed_ns, covered_ns(&rank->waits, &wait_at, from, to));
        t->phases[k].own_ns += (to - from - exposed_ns) / steps;
        t->phases[k].transfer_ns += (exposed_ns - wait_ns) / steps;
        t->phases[k].wait_ns += wait_ns / steps;
        t->phases[k].cpu_ns += cpu_ns / steps;
        faults[k] += (double)e->seq;
        if (phases[k].part != PART_COMPUTE && phases[k].part != PART_OPTIMIZER) continue;
        if (exposed_ns > (to - from) / 10) continue;
        system_ns += (double)e->bytes;
        timed_faults += (double)e->seq;
    }
    const double fault_ns = fmin(system_ns / timed_faults, MAX_FAULT_NS);
    for (k = 0; k < STEP_PHASES; k++)
        t->phases[k].fault_ns = fmin(faults[k] * fault_ns / steps,
                                     t->phases[k].own_ns + t->phases[k].transfer_ns);
}

static void sum_parts(trace_training *t)
{
    double untraced_ns = t->step_ns;
    for (int k = 0; k < STEP_PHASES; k++) {
        const step_phase *p = &t->phases[k];
        t->part_ns[phases[k].part] += p->own_ns;
        t->part_ns[PART_TRANSFER] += p->transfer_ns;
        t->part_ns[PART_WAIT] += p->wait_ns;
        t->fault_ns += p->fault_ns;
        untraced_ns -= p->own_ns + p->transfer_ns + p->wait_ns;
    }
    t->part_ns[PART_OTHER] += fmax(0, untraced_ns);
}

static void add_share(trace_training *mean, const trace_training *t, double share)
{
    if (!mean->steps) memcpy(mean->counters, t->counters, sizeof t->counters);
    mean->counters[COUNTER_SHARDABLE] &= t->counters[COUNTER_SHARDABLE];
    mean->counters[COUNTER_NOT_FULLY_SHARDED] |= t->counters[COUNTER_NOT_FULLY_SHARDED];
    if (t->steps > mean->steps) mean->steps = t->steps;
    mean->step_ns += share * t->step_ns;
    mean->buckets += share * t->buckets;
    mean->gc_ns += share * t->gc_ns;
    mean->full_gc_ns += share * t->full_gc_ns;
    for (int k = 0; k < STEP_PHASES; k++) {
        step_phase *sum = &mean->phases[k];
        const step_phase *p = &t->phases[k];
        sum->own_ns += share * p->own_ns;
        sum->transfer_ns += share * p->transfer_ns;
        sum->wait_ns += share * p->wait_ns;
        sum->cpu_ns += share * p->cpu_ns;
        sum->fault_ns += share * p->fault_ns;
        sum->operation_bytes += share * p->operation_bytes;
        sum->largest_bytes += share * p->largest_bytes;
    }
}

void trace_training_divide(const trace_job *job, trace_analysis *a)
{
    double all_steps = 0;
    for (size_t owner = 0; owner < a->nranks; owner++)
        all_steps += (double)a->ranks[owner].training.steps;
    for (uint32_t owner = 0; owner < a->nranks; owner++) {
        trace_rank *rank = &a->ranks[owner];
        if (!rank->training.steps) continue;
        size_t n;
        trace_use *events = trace_events(job, owner, HK_EVENT_OPERATION, HK_EVENT_PHASE, &n);
        sum_phases(events, n, rank);
        free(events);
        sum_parts(&rank->training);
        add_share(&a->training, &rank->training, (double)rank->training.steps / all_steps);
    }
    sum_parts(&a->training);
}
