/* SPDX-License-Identifier: Apache-2.0
 * Checks the CPUs of the ranks: quota, binding and NUMA nodes. */
#include "doctor.h"

enum { FAST_LINK_MB_PER_S = 5000 }; /* from here on, traffic between NUMA nodes limits a NIC */

static bool same_machine(const doctor_job *job, uint32_t a, uint32_t b)
{
    return job->facts[a].process.machine == job->facts[b].process.machine;
}

/* Ranks that compete for some CPUs. */
typedef struct cpu_demand {
    uint32_t rank; /* one of them */
    uint32_t ranks;
    double threads, cpus;
    cpu_set_t set;
} cpu_demand;

static void keep_worst(cpu_demand *worst, const cpu_demand *d)
{
    if (!worst->ranks || d->threads * worst->cpus > worst->threads * d->cpus) *worst = *d;
}

static doctor_text demand_text(const cpu_demand *d)
{
    doctor_text text;
    hki_writer out = {text.s, sizeof text.s, 0};
    hki_append(&out, "%u rank%s", d->ranks, d->ranks > 1 ? "s" : "");
    if (d->threads > d->ranks) hki_append(&out, " with %.0f threads", d->threads);
    return text;
}

void doctor_check_cpu_quota(const doctor_job *job, checklist_item *item)
{
    cpu_demand worst = {0};
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const doctor_facts *own = &job->facts[r];
        if (own->quota_millicpus == UINT64_MAX) continue;
        cpu_demand d = {.rank = r, .cpus = (double)own->quota_millicpus / 1000};
        for (uint32_t q = 0; q < job->self.ranks; q++) {
            if (!same_machine(job, r, q) || job->facts[q].cgroup != own->cgroup) continue;
            d.ranks++;
            d.threads += job->facts[q].threads;
        }
        keep_worst(&worst, &d);
    }
    if (!worst.ranks) return checklist_set(item, CHECKLIST_OK, "no cgroup quota");
    const bool throttled = worst.threads > worst.cpus;
    checklist_set(item, throttled ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "the cgroup of %s has a quota of %g CPUs for %s",
                  doctor_rank_text(job, worst.rank).s, worst.cpus, demand_text(&worst).s);
    if (throttled)
        checklist_remedy(item,
                         "a throttled rank stalls all others. Raise the quota to %.0f (Docker: "
                         "--cpus; Kubernetes: limits.cpu), or %s",
                         worst.threads,
                         worst.threads > worst.ranks ? "lower OMP_NUM_THREADS"
                                                     : "start fewer ranks there");
}

/* ---- Binding */

static const cpu_set_t *set_of(const doctor_facts *facts, bool cores)
{
    return cores ? &facts->cores : &facts->cpus;
}

/* Returns the demand for the CPUs or cores of rank r, or for those of all ranks of its machine. It
 * counts the ranks that can run nowhere else; for cores, as one thread each. */
static cpu_demand demand_at(const doctor_job *job, uint32_t r, bool cores, bool machine)
{
    cpu_demand d = {.rank = r, .set = *set_of(&job->facts[r], cores)};
    for (uint32_t q = 0; q < job->self.ranks; q++) {
        if (!same_machine(job, r, q)) continue;
        cpu_set_t both;
        CPU_OR(&both, &d.set, set_of(&job->facts[q], cores));
        if (machine) d.set = both;
        if (!CPU_EQUAL(&both, &d.set)) continue;
        d.ranks++;
        d.threads += cores ? 1 : job->facts[q].threads;
    }
    d.cpus = CPU_COUNT(&d.set);
    return d;
}

/* Finds the most contended CPUs, and the most contended cores of machines that have enough. */
static void find_contention(const doctor_job *job, cpu_demand *cpus, cpu_demand *cores)
{
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        if (!CPU_COUNT(&job->facts[r].cpus)) continue;
        const cpu_demand machine = demand_at(job, r, false, true);
        const cpu_demand own = demand_at(job, r, false, false);
        keep_worst(cpus, &machine);
        keep_worst(cpus, &own);
        if (machine.ranks > job->facts[r].online_cores) continue;
        const cpu_demand own_cores = demand_at(job, r, true, false);
        keep_worst(cores, &own_cores);
    }
}

/* Reports two ranks that have cores in common, although their host has one for each rank. If the
 * CPUs of one include those of the other, the scheduler can keep them apart. */
static bool report_shared_cores(const doctor_job *job, checklist_item *item)
{
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const doctor_facts *a = &job->facts[r];
        if (demand_at(job, r, false, true).ranks > a->online_cores) continue;
        for (uint32_t q = r + 1; q < job->self.ranks; q++) {
            if (!same_machine(job, r, q)) continue;
            const doctor_facts *b = &job->facts[q];
            cpu_set_t cpus, cores;
            CPU_AND(&cpus, &a->cpus, &b->cpus);
            CPU_AND(&cores, &a->cores, &b->cores);
            const int n = CPU_COUNT(&cores);
            if (!n || CPU_EQUAL(&cpus, &a->cpus) || CPU_EQUAL(&cpus, &b->cpus)) continue;
            checklist_set(item, CHECKLIST_PROBLEM, "%s and rank %u share %d core%s (%s)",
                          doctor_rank_text(job, r).s, q, n, n > 1 ? "s" : "",
                          doctor_cpus_text(&cores).s);
            return true;
        }
    }
    return false;
}

void doctor_check_cpu_binding(const doctor_job *job, checklist_item *item)
{
    static const char bind[] = "bind each rank to cores of its own (hocket run does; mpirun "
                               "--bind-to core; srun --cpu-bind=cores)";
    cpu_demand cpus = {0}, cores = {0};
    find_contention(job, &cpus, &cores);
    if (!cpus.ranks)
        return checklist_set(item, CHECKLIST_SKIPPED, "the CPU affinity cannot be read");
    const bool oversubscribed = cpus.threads > cpus.cpus;
    const bool lacks_cores = !oversubscribed && cores.threads > cores.cpus;
    if (lacks_cores)
        checklist_set(item, CHECKLIST_PROBLEM,
                      "%s is one of %u ranks on the hardware threads of %.0f of %u cores",
                      doctor_rank_text(job, cores.rank).s, cores.ranks, cores.cpus,
                      job->facts[cores.rank].online_cores);
    if (lacks_cores || (!oversubscribed && report_shared_cores(job, item)))
        return checklist_remedy(item, "%s; `hocket topo` shows which CPUs share a core", bind);
    checklist_set(item, oversubscribed ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "%s%s on %.0f CPU%s (%s) at %s", oversubscribed ? "" : "at most ",
                  demand_text(&cpus).s, cpus.cpus, cpus.cpus > 1 ? "s" : "",
                  doctor_cpus_text(&cpus.set).s, doctor_rank_text(job, cpus.rank).s);
    if (!oversubscribed) return;
    if (cpus.ranks <= cpus.cpus)
        checklist_remedy(item, "set OMP_NUM_THREADS=%u, or give the ranks more CPUs",
                         (uint32_t)cpus.cpus / cpus.ranks);
    else if (demand_at(job, cpus.rank, false, true).ranks <= job->facts[cpus.rank].online_cores)
        checklist_remedy(item, "the host has %u cores: allow the job more of them, and %s",
                         job->facts[cpus.rank].online_cores, bind);
    else
        checklist_remedy(item, "start at most one rank per CPU: each call waits for ranks that "
                               "are not running");
}

/* ---- NUMA */

/* Returns the nodes on which the ranks of rank r's machine may run. */
static uint64_t nodes_of_machine(const doctor_job *job, uint32_t r)
{
    uint64_t nodes = 0;
    for (uint32_t q = 0; q < job->self.ranks; q++)
        if (same_machine(job, r, q)) nodes |= job->facts[q].numa_nodes;
    return nodes;
}

/* Reports a host whose ranks are all on other nodes than its fast NIC. */
static bool report_distant_nic(const doctor_job *job, const doctor_host *host, checklist_item *item)
{
    const doctor_facts *leader = &job->facts[host->leader];
    const hki_subnet *used = doctor_used_network(job, host);
    doctor_rdma_port nic = leader->selected_port;
    if (!leader->process.rdma) {
        if (!used) return false;
        nic = (doctor_rdma_port){.mb_per_s = used->nominal_mb_per_s, .numa_node = used->numa_node};
        snprintf(nic.name, sizeof nic.name, "%s", used->interface);
    }
    const uint64_t nodes = nodes_of_machine(job, host->leader);
    if (!nodes || nic.mb_per_s < FAST_LINK_MB_PER_S || nic.numa_node < 0 || nic.numa_node > 63 ||
        nodes >> nic.numa_node & 1)
        return false;
    checklist_set(item, CHECKLIST_PROBLEM,
                  "%s (%s) is on NUMA node %d, but %s and its local peers "
                  "are not",
                  nic.name, doctor_rate_text(nic.mb_per_s).s, nic.numa_node,
                  doctor_rank_text(job, host->leader).s);
    checklist_remedy(item, "start the ranks there: numactl --cpunodebind=%d", nic.numa_node);
    return true;
}

void doctor_check_numa(const doctor_job *job, checklist_item *item)
{
    int widest = 0;
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const int nodes = __builtin_popcountll(job->facts[r].numa_nodes);
        if (nodes > widest) widest = nodes;
        /* With fewer ranks than nodes, a rank needs several to use all CPUs. */
        const int in_use = __builtin_popcountll(nodes_of_machine(job, r));
        if (nodes < 2 || demand_at(job, r, false, true).ranks < (uint32_t)in_use) continue;
        checklist_set(item, CHECKLIST_PROBLEM, "%s can move between %d NUMA nodes (CPUs %s)",
                      doctor_rank_text(job, r).s, nodes, doctor_cpus_text(&job->facts[r].cpus).s);
        checklist_remedy(item, "its memory stays behind. Bind each rank to one node (numactl "
                               "--cpunodebind; mpirun --bind-to numa; srun --cpu-bind=ldoms)");
        return;
    }
    for (uint32_t h = 0; job->nhosts > 1 && h < job->nhosts; h++)
        if (report_distant_nic(job, &job->hosts[h], item)) return;
    if (widest)
        checklist_set(item, CHECKLIST_OK, "a rank runs on at most %d NUMA node%s", widest,
                      widest > 1 ? "s; its host has fewer ranks than nodes" : "");
    else
        checklist_set(item, CHECKLIST_SKIPPED, "the kernel lists no NUMA nodes");
}

/* One thread of a rank with several may have found a free CPU, while the others would not. */
static bool is_slowed(const doctor_facts *f)
{
    if (f->busy_percent < DOCTOR_BUSY_PERCENT || f->busy_percent > 100) return false;
    const double free_cpus = CPU_COUNT(&f->cpus) * (100 - f->busy_percent) / 100.0;
    return f->wait_percent >= DOCTOR_BUSY_PERCENT ||
           (f->threads > 1 && free_cpus < 0.75 * f->threads);
}

void doctor_check_cpu_load(const doctor_job *job, checklist_item *item)
{
    const doctor_facts *worst = NULL;
    for (const doctor_facts *f = job->facts; f < job->facts + job->self.ranks; f++)
        if (f->busy_percent <= 100 && (!worst || 100 * is_slowed(f) + f->busy_percent >
                                                     100 * is_slowed(worst) + worst->busy_percent))
            worst = f;
    if (!worst) return checklist_set(item, CHECKLIST_SKIPPED, "/proc/stat does not show the CPUs");
    checklist_set(item, is_slowed(worst) ? CHECKLIST_PROBLEM : CHECKLIST_OK,
                  "other programs use %u %% of the CPUs (%s) of %s", worst->busy_percent,
                  doctor_cpus_text(&worst->cpus).s,
                  doctor_rank_text(job, (uint32_t)(worst - job->facts)).s);
    if (is_slowed(worst))
        checklist_remedy(item, "a rank that waits for a CPU stalls all others. Find the programs "
                               "with `top` on that host, or give the job CPUs of its own");
}
