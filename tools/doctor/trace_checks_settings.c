/* SPDX-License-Identifier: Apache-2.0
 * Checks the settings of a PyTorch program against the traced phases of its steps.
 *
 * Remedies overlap: a fused optimizer also saves the page faults that an allocator setting would.
 * So the step is predicted for each set of remedies, and the fastest set is advised in which every
 * member is worthwhile. bench/training/steps measures the predictions. */
#include "doctor/trace_checks.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#define MIB 1048576.0
#define WORTHWHILE 1.05
#define FUSED_SHARE 0.27         /* of the time of the default Adam, without its page faults */
#define MORE_THREADS_SPEEDUP 1.2 /* with twice as many, for small models */
#define PARALLEL_COMPUTE_NS 30e6 /* shorter passes have too little work for more threads */
#define BUCKET_NS 200e3          /* of thread switches, at most */
#define BROADCAST_NS 60e3        /* ZeroRedundancyOptimizer's cost for each parameter */
#define INPUT_SHARE 0.2          /* of a step, from which the DataLoader counts as the bottleneck */
#define LARGE_SHARE 0.2          /* of a step, from which "ok" needs a reason */
#define DDP_MODEL_COPIES 6       /* parameters, gradients, buckets, Adam's state, and a margin */
#define TCP_CPU_NS 1.0           /* to send and receive a byte, on a Skylake Xeon */

enum {
    THREADS,
    FUSED,
    ALLOCATOR,
    GC,
    RESHARDING,
    SHARDING,
    BUCKETS,
    ZERO,
    INPUT,
    OVERLAP,
    REMEDIES
};
#define HAS(set, remedy) ((set) >> (remedy)&1U)

static const char *const names[REMEDIES] = {
    "threads",  "fused-adam", "allocator",      "gc",    "resharding",
    "sharding", "ddp-copies", "zero-optimizer", "input", "fsdp-overlap"};

typedef struct step_model {
    const trace_training *t; /* the mean of the ranks */
    double ranks;            /* that reduce gradients together */
    double local_ranks;      /* on the first rank's machine */
    double sharing_ranks;    /* of those, with the same affinity */
    double threads, cpus, cores, parameter_bytes;
    double transfer_ns;     /* per step, hidden or not */
    double worker_start_ns; /* per step; part of the wait for DataLoader workers */
    bool is_ddp, is_fsdp, is_one_host;
    unsigned known; /* the remedies for which the trace has the counters */
} step_model;

static bool is_input(int phase) { return phase >= PHASE_INPUT && phase <= PHASE_WORKERS; }

static double busy_ns(const step_phase *p) { return p->own_ns + p->transfer_ns; }

static double fsdp_ns(const step_phase *p)
{
    return busy_ns(&p[PHASE_FSDP_FORWARD]) + busy_ns(&p[PHASE_FSDP_BACKWARD]) +
           busy_ns(&p[PHASE_FSDP_REDUCE]);
}

static bool is_oversubscribed(const step_model *m)
{
    return m->threads > 1 && m->threads * m->sharing_ranks > m->cpus;
}

static double best_threads(const step_model *m)
{
    return fmax(1, floor(m->cores / m->sharing_ranks));
}

static bool has_spare_core(const step_model *m)
{
    return (m->threads + 1) * m->sharing_ranks <= m->cores;
}

/* Without a spare core, workers can only hide the time in which loading uses no CPU. */
static double hideable_loading_ns(const step_model *m)
{
    const step_phase *loader = &m->t->phases[PHASE_LOADER], *workers = &m->t->phases[PHASE_WORKERS];
    return loader->own_ns - (has_spare_core(m) ? 0 : loader->cpu_ns) + workers->own_ns -
           workers->cpu_ns - m->worker_start_ns;
}

/* More workers start no faster, so the remedy is the one for the larger part. */
static bool workers_start_slowly(const step_model *m)
{
    return m->worker_start_ns > fmax(0, hideable_loading_ns(m));
}

static double hideable_input_ns(const step_model *m)
{
    return workers_start_slowly(m) ? m->worker_start_ns : hideable_loading_ns(m);
}

/* Within a host, a reduction is CPU time, which overlap takes from the backward pass. */
static bool prefers_one_bucket(const step_model *m)
{
    return m->is_one_host && m->ranks > 1 && !has_spare_core(m);
}

static bool fits_in_memory(const step_model *m, double model_copies)
{
    return model_copies * m->parameter_bytes * m->local_ranks <=
           (double)m->t->counters[COUNTER_AVAILABLE_BYTES];
}

static unsigned possible_remedies(const step_model *m)
{
    const uint64_t *counters = m->t->counters;
    const step_phase *p = m->t->phases;
    const bool has_idle_cores = best_threads(m) >= 2 * m->threads &&
                                p[PHASE_COMPUTE].cpu_ns >= PARALLEL_COMPUTE_NS * m->threads;
    /* Frozen parameters are gathered too, but the optimizer does not show their size. */
    const double copies = fmax(1, p[PHASE_FSDP_FORWARD].operation_bytes / m->parameter_bytes);
    const bool possible[REMEDIES] = {
        [THREADS] = is_oversubscribed(m) || has_idle_cores,
        [FUSED] = counters[COUNTER_UNFUSED_BYTES],
        [ALLOCATOR] = counters[COUNTER_DEFAULT_MALLOC],
        [GC] = !counters[COUNTER_GC_FROZEN],
        [RESHARDING] = p[PHASE_FSDP_BACKWARD].operation_bytes > 0 && fits_in_memory(m, 2 * copies),
        [SHARDING] = m->is_fsdp && !counters[COUNTER_NOT_FULLY_SHARDED] &&
                     fits_in_memory(m, DDP_MODEL_COPIES + copies - 1),
        [BUCKETS] = m->is_ddp && (p[PHASE_FROM_BUCKET].own_ns > 0 ||
                                  (prefers_one_bucket(m) && m->t->buckets > 2.5)),
        [ZERO] = m->is_ddp && m->ranks > 1 && counters[COUNTER_SHARDABLE],
        [INPUT] = hideable_input_ns(m) >= INPUT_SHARE * m->t->step_ns,
        [OVERLAP] = m->is_fsdp && !m->is_one_host && counters[COUNTER_COULD_OVERLAP],
    };
    unsigned set = 0;
    for (int remedy = 0; remedy < REMEDIES; remedy++)
        set |= (unsigned)possible[remedy] << remedy;
    return set & m->known;
}

/* ---- Prediction */

static void scale(step_phase *p, double factor)
{
    p->own_ns *= factor;
    p->transfer_ns *= factor;
    p->cpu_ns *= factor;
    p->fault_ns *= factor;
}

static void remove_faults(step_phase *p, double share)
{
    const double fault_ns = p->fault_ns;
    if (fault_ns > 0) scale(p, 1 - share * fault_ns / busy_ns(p));
    p->fault_ns = (1 - share) * fault_ns;
}

/* An oversubscribed thread runs for a share of the time, and does useful work for about the same
 * share of that: for the rest, it spins until the other threads get a CPU. */
static void change_threads(const step_model *m, step_phase *p)
{
    for (int k = 0; k < STEP_PHASES; k++) {
        if (is_input(k) || busy_ns(&p[k]) <= 0) continue;
        const double running = fmin(1, p[k].cpu_ns / busy_ns(&p[k]));
        if (is_oversubscribed(m)) {
            scale(&p[k], fmax(running, 0.5) * fmax(running, best_threads(m) / m->threads));
            p[k].cpu_ns = p[k].own_ns;
        } else if (k == PHASE_COMPUTE || k == PHASE_OPTIMIZER) {
            scale(&p[k], 1 - running + running / MORE_THREADS_SPEEDUP);
        }
    }
}

/* DDP copies the gradients once, as FSDP's reduction does. Between hosts it sends twice as much. */
static void replace_fsdp(const step_model *m, step_phase *p)
{
    scale(&p[PHASE_FSDP_FORWARD], 0);
    scale(&p[PHASE_FSDP_BACKWARD], 0);
    remove_faults(&p[PHASE_FSDP_REDUCE], 1);
    if (!m->is_one_host) p[PHASE_FSDP_REDUCE].transfer_ns *= 2;
    scale(&p[PHASE_OPTIMIZER], m->ranks);
}

/* A zero-copy all_reduce takes about as long as the copy to the buckets, on two ranks. */
static void change_buckets(const step_model *m, step_phase *p)
{
    p[PHASE_FROM_BUCKET].own_ns = 0;
    if (!prefers_one_bucket(m)) return;
    const double copy_ns = p[PHASE_TO_BUCKET].cpu_ns;
    const double reduce_ns = 1.5 * copy_ns * (1 - 1 / m->ranks);
    const double preempted_ns = p[PHASE_COMPUTE].own_ns - p[PHASE_COMPUTE].cpu_ns +
                                p[PHASE_TO_BUCKET].own_ns - copy_ns;
    const double now_ns = fmin(preempted_ns + p[PHASE_OTHER].transfer_ns,
                               4 * reduce_ns + BUCKET_NS * m->t->buckets);
    p[PHASE_COMPUTE].own_ns -= fmax(0, now_ns - reduce_ns);
}

/* Ranks own whole parameters, and broadcast them after the update, without overlap. */
static void shard_optimizer(const step_model *m, step_phase *p)
{
    const uint64_t *counters = m->t->counters;
    const double largest = (double)counters[COUNTER_LARGEST_BYTES] / m->parameter_bytes;
    scale(&p[PHASE_OPTIMIZER], fmax(1 / m->ranks, largest));
    p[PHASE_OPTIMIZER].own_ns += BROADCAST_NS * (double)counters[COUNTER_PARAMETERS];
    const double copy_ns = p[PHASE_TO_BUCKET].cpu_ns;
    p[PHASE_OPTIMIZER].transfer_ns += m->is_one_host && copy_ns > 0 ? copy_ns * (1 - 1 / m->ranks)
                                                                    : m->transfer_ns;
}

/* Nothing hides the root's collectives, which are usually the largest. Nor does computation hide
 * the CPU time of a transfer, unless a core is spare. */
static double hideable_fsdp_ns(const step_model *m, const step_phase *p)
{
    double ns = 0;
    for (int k = PHASE_FSDP_FORWARD; k <= PHASE_FSDP_REDUCE; k++) {
        const double bytes = p[k].operation_bytes;
        const double cpu_ns = has_spare_core(m) ? 0 : TCP_CPU_NS * bytes * (1 - 1 / m->ranks);
        if (bytes > p[k].largest_bytes)
            ns += fmax(0, p[k].transfer_ns - cpu_ns) * (1 - p[k].largest_bytes / bytes);
    }
    return fmin(ns, p[PHASE_COMPUTE].own_ns);
}

static double predict_ns(const step_model *m, unsigned set)
{
    const trace_training *t = m->t;
    step_phase p[STEP_PHASES];
    memcpy(p, t->phases, sizeof p);
    if (HAS(set, THREADS)) change_threads(m, p);
    if (HAS(set, FUSED)) {
        const double share = (double)t->counters[COUNTER_UNFUSED_BYTES] / m->parameter_bytes;
        remove_faults(&p[PHASE_OPTIMIZER], fmin(share, 1));
        p[PHASE_OPTIMIZER].own_ns *= 1 - fmin(share, 1) * (1 - FUSED_SHARE);
    }
    for (int k = 0; HAS(set, ALLOCATOR) && k < STEP_PHASES; k++)
        if (!is_input(k)) remove_faults(&p[k], 1); /* input may come from mapped files */
    if (HAS(set, RESHARDING)) scale(&p[PHASE_FSDP_BACKWARD], 0);
    if (HAS(set, SHARDING)) replace_fsdp(m, p);
    if (HAS(set, BUCKETS)) change_buckets(m, p);
    if (HAS(set, ZERO)) shard_optimizer(m, p);
    double ns = t->step_ns;
    for (int k = 0; k < STEP_PHASES; k++)
        ns += busy_ns(&p[k]) - busy_ns(&t->phases[k]);
    if (HAS(set, SHARDING)) /* the ranks wait for each other once, instead of in each block */
        ns -= (t->phases[PHASE_FSDP_BACKWARD].wait_ns + t->phases[PHASE_FSDP_REDUCE].wait_ns) / 2;
    if (HAS(set, OVERLAP)) ns -= hideable_fsdp_ns(m, p);
    if (HAS(set, GC))
        ns -= t->full_gc_ns + fmin(t->part_ns[PART_WAIT], (m->ranks - 1) * t->full_gc_ns);
    if (HAS(set, INPUT)) ns -= hideable_input_ns(m);
    if (HAS(set, INPUT) && !workers_start_slowly(m)) ns = fmax(ns, t->part_ns[PART_INPUT] / 2);
    /* Workers that cannot keep up set the rate of the steps. */
    if (t->phases[PHASE_WORKERS].own_ns - m->worker_start_ns >= INPUT_SHARE * t->step_ns &&
        !is_oversubscribed(m))
        ns = fmax(ns, t->step_ns / (1 + HAS(set, INPUT)));
    /* A faster backward pass hides less of the transfer. */
    if (m->is_ddp && !m->is_one_host) ns = fmax(ns, m->transfer_ns + p[PHASE_OPTIMIZER].own_ns);
    return fmax(ns, t->step_ns / 100);
}

static double speedup_within(const step_model *m, unsigned set, int remedy)
{
    return predict_ns(m, set & ~(1U << remedy)) / predict_ns(m, set);
}

static unsigned choose_remedies(const step_model *m)
{
    unsigned possible = possible_remedies(m), best = 0;
    /* These two exclude each other. Overlap comes first, since it needs no change of the script. */
    const bool overlaps = HAS(possible, OVERLAP) &&
                          speedup_within(m, 1U << OVERLAP, OVERLAP) >= WORTHWHILE;
    possible &= ~(1U << (overlaps ? SHARDING : OVERLAP));
    for (unsigned set = possible; set; set = (set - 1) & possible) {
        bool is_better = predict_ns(m, set) < predict_ns(m, best);
        for (int remedy = 0; remedy < REMEDIES; remedy++)
            is_better &= !HAS(set, remedy) || speedup_within(m, set, remedy) >= WORTHWHILE;
        if (is_better) best = set;
    }
    return best;
}

/* ---- Items */

/* Returns NULL if the check does not apply to this program. */
static checklist_item *add_evidence(const step_model *m, int remedy, bool is_advised,
                                    checklist *list)
{
    const trace_training *t = m->t;
    const double optimizer_ns = t->phases[PHASE_OPTIMIZER].own_ns;
    const struct {
        bool applies;
        const char *subject;
        double ns;
    } evidence[REMEDIES] = {
        [FUSED] = {optimizer_ns > 0, "the optimizer takes", optimizer_ns},
        [INPUT] = {t->part_ns[PART_INPUT] > 0, "input takes", t->part_ns[PART_INPUT]},
        [ALLOCATOR] = {true, "page faults take", t->fault_ns},
        [GC] = {true, "Python's garbage collection takes", t->gc_ns},
        [RESHARDING] = {m->is_fsdp, "gathering parameters again for backward takes",
                        busy_ns(&t->phases[PHASE_FSDP_BACKWARD])},
        [SHARDING] = {m->is_fsdp, "FSDP2's copies and transfers take", fsdp_ns(t->phases)},
        [OVERLAP] = {m->is_fsdp && !m->is_one_host, "FSDP2 waits for the network for",
                     t->part_ns[PART_TRANSFER]},
        /* Other checks cover the transfers between hosts. */
        [BUCKETS] = {m->is_ddp && t->part_ns[PART_COMPUTE] > 0,
                     m->is_one_host ? "DDP's copies and transfers take" : "DDP's copies take",
                     t->part_ns[PART_COPIES] + (m->is_one_host ? t->part_ns[PART_TRANSFER] : 0)},
        [ZERO] = {HAS(possible_remedies(m), ZERO) && optimizer_ns > 0,
                  "every rank repeats the same update, which takes", optimizer_ns},
    };
    if (remedy != THREADS && !evidence[remedy].applies) return NULL;
    checklist_item *item = checklist_add(list, names[remedy]);
    const double share = evidence[remedy].ns / t->step_ns;
    if (remedy == THREADS)
        checklist_set(item, CHECKLIST_OK, "%.0f rank%s with %.0f thread%s on %.0f CPU%s",
                      m->sharing_ranks, m->sharing_ranks > 1 ? "s" : "", m->threads,
                      m->threads > 1 ? "s" : "", m->cpus, m->cpus > 1 ? "s" : "");
    else
        checklist_set(item, CHECKLIST_OK, "%s %.1f ms, %.0f %% of a step%s",
                      evidence[remedy].subject, evidence[remedy].ns / 1e6, 100 * share,
                      is_advised || share < LARGE_SHARE
                          ? ""
                          : ", but this check has no remedy that would help");
    return item;
}

/* Each DataLoader worker would get a copy of registered buckets. */
static void add_ddp_remedy(const step_model *m, checklist_item *item, const char *place)
{
    const bool registers = prefers_one_bucket(m) && m->t->phases[PHASE_WORKERS].own_ns <= 0;
    char size[48] = "";
    if (prefers_one_bucket(m))
        snprintf(size, sizeof size, ", bucket_cap_mb=%.0f", floor(m->parameter_bytes / MIB) + 1);
    checklist_remedy(item,
                     "%smodel = torch.nn.parallel.DistributedDataParallel(model, "
                     "gradient_as_bucket_view=True%s)%s  # clone() each gradient that you keep "
                     "until another backward pass. Put this in place of %s",
                     registers ? "import hocket.torch; " : "", size,
                     registers ? "; hocket.torch.register_ddp_buckets(model)" : "", place);
}

/* A line states each condition that the trace cannot check. See test_advice_safety.py. */
static void add_remedy(const step_model *m, int remedy, checklist_item *item)
{
    static const char *const lines[REMEDIES] = {
        [ALLOCATOR] = "export HOCKET_OPTIMIZE=1  # before the launch",
        [OVERLAP] = "export HOCKET_OPTIMIZE=1  # before the launch, on all hosts; the value "
                    "overlap selects only this item, which changes no result",
        [GC] = "import gc; gc.collect(); gc.freeze()  # just before the training loop; call "
               "gc.unfreeze() after it if the program goes on with another model",
        [RESHARDING] = "fully_shard(module, reshard_after_forward=False)  # in each call; ranks "
                       "then hold all parameters until backward. After a forward pass without "
                       "backward, call reshard() on each module, or it misses the next update",
        [FUSED] = "export HOCKET_OPTIMIZE=1  # before the launch; remove any foreach or fused from "
                  "the arguments of Adam or AdamW",
        [INPUT] = "num_workers=2  # in the DataLoader, or double its workers; if they compute, "
                  "they need free cores. An IterableDataset must divide its samples by "
                  "get_worker_info(), or each worker repeats them",
        [ZERO] = "from torch.distributed.optim import ZeroRedundancyOptimizer; unsharded = "
                 "optimizer; optimizer = ZeroRedundancyOptimizer(unsharded.param_groups, "
                 "type(unsharded)); optimizer.defaults.update(unsharded.defaults)  # right after "
                 "its creation, and only if all ranks keep the same parameters; all must call "
                 "consolidate_state_dict() before a checkpoint",
    };
    if (remedy == INPUT && workers_start_slowly(m))
        checklist_remedy(item, "persistent_workers=True  # in the DataLoader, whose workers start "
                               "slowly in each epoch. They then keep their copy of the dataset, "
                               "and miss later changes to it, such as by its set_epoch()");
    else if (lines[remedy])
        checklist_remedy(item, "%s", lines[remedy]);
    else if (remedy == THREADS)
        checklist_remedy(item,
                         "export OMP_NUM_THREADS=%.0f  # before the launch, unless the program "
                         "calls torch.set_num_threads",
                         best_threads(m));
    else if (remedy == SHARDING)
        add_ddp_remedy(m, item,
                       "fully_shard; the whole model fits on every rank. DDP has no mp_policy, and "
                       "gives all ranks the buffers of rank 0");
    else
        add_ddp_remedy(m, item,
                       "the present wrapper, and keep its other arguments. For trainers, see "
                       "docs/guides/cpu-training.md");
}

/* Sums the longest wait for workers in each step that has started new ones. */
static double worker_start_ns(const trace_job *job, uint32_t owner, const trace_training *t)
{
    size_t n;
    trace_use *events = trace_events(job, owner, HK_EVENT_PHASE, HK_EVENT_COUNTER, &n);
    double sum_ns = 0, longest_ns = 0;
    for (size_t i = 0; i < n; i++) {
        const hk_tool_event *e = events[i].event;
        if (e->begin_ns < t->from_ns || e->end_ns > t->to_ns) continue;
        if (e->kind == HK_EVENT_PHASE && trace_phase_of(e) == PHASE_WORKERS)
            longest_ns = fmax(longest_ns, (double)(e->end_ns - e->begin_ns));
        if (!strcmp(e->name, "new workers")) sum_ns += longest_ns;
        if (!strcmp(e->name, "step")) longest_ns = 0;
    }
    free(events);
    return sum_ns / (double)t->steps;
}

bool trace_is_ddp(const trace_training *t, const trace_rank *rank)
{
    return t->phases[PHASE_FSDP_REDUCE].operation_bytes <= 0 &&
           (rank->ddp_step_bytes || t->phases[PHASE_TO_BUCKET].own_ns > 0);
}

static step_model model_of(const trace_job *job, const trace_analysis *a, const trace_network *net)
{
    const trace_training *t = &a->training;
    size_t first = 0;
    while (!a->ranks[first].training.steps)
        first++;
    const double cpus = (double)t->counters[COUNTER_CPUS];
    step_model m = {.t = t,
                    .ranks = fmax(1, net->ranks),
                    .threads = fmax(1, (double)t->counters[COUNTER_THREADS]),
                    .cpus = cpus,
                    .cores = fmin(cpus, (double)t->counters[COUNTER_CORES]),
                    .parameter_bytes = fmax(1, (double)t->counters[COUNTER_PARAMETER_BYTES]),
                    .transfer_ns = (double)a->ranks[first].figures.transfer_ns /
                                   fmax(1, (double)t->counters[COUNTER_STEP] + 1),
                    .is_fsdp = t->phases[PHASE_FSDP_REDUCE].operation_bytes > 0,
                    .is_one_host = net->hosts <= 1,
                    .known = job->is_live ? 1U << THREADS | 1U << INPUT : ~0U};
    m.worker_start_ns = fmin(worker_start_ns(job, (uint32_t)first, &a->ranks[first].training),
                             t->phases[PHASE_WORKERS].own_ns);
    m.is_ddp = trace_is_ddp(t, &a->ranks[first]);
    for (size_t k = 0; k < a->nranks; k++) {
        if (job->owners[k].clock != job->owners[first].clock) continue;
        const trace_training *own = &a->ranks[k].training;
        m.local_ranks++;
        m.sharing_ranks += !own->steps ||
                           own->counters[COUNTER_CPU_SET] == t->counters[COUNTER_CPU_SET];
    }
    return m;
}

double trace_check_settings(const trace_job *job, const trace_analysis *analysis,
                            const trace_network *network, checklist *list)
{
    if (analysis->training.steps < TRACE_MIN_STEPS || analysis->missing_files) {
        if (analysis->training.steps || analysis->ranks->ddp_step_bytes)
            checklist_set(checklist_add(list, "settings"), CHECKLIST_SKIPPED,
                          "PyTorch's settings need a trace of all ranks with 8 steps of an "
                          "optimizer on the CPU that is not compiled");
        return 1;
    }
    if (job->is_live)
        checklist_set(checklist_add(list, "settings"), CHECKLIST_SKIPPED,
                      "the checks of PyTorch's other settings need a run with HOCKET_TRACE");
    if (job->is_live && !analysis->training.counters[COUNTER_CPUS]) return 1;
    const step_model m = model_of(job, analysis, network);
    const unsigned advised = choose_remedies(&m);
    for (int remedy = 0; remedy < REMEDIES; remedy++) {
        if (!HAS(m.known, remedy)) continue;
        checklist_item *item = add_evidence(&m, remedy, HAS(advised, remedy), list);
        if (!item || !HAS(advised, remedy)) continue;
        item->verdict = CHECKLIST_PROBLEM;
        item->speedup = speedup_within(&m, advised, remedy);
        add_remedy(&m, remedy, item);
    }
    return predict_ns(&m, 0) / predict_ns(&m, advised);
}
