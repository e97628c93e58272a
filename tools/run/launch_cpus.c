/* SPDX-License-Identifier: Apache-2.0
 *
 * Sorts the allowed CPUs by topology, and cuts them into slots of whole cores. At each level, a
 * slot either lies within one group or consists of whole groups. Slots are as large as they can be
 * while every rank gets one, because the rank with the fewest cores delays all others. */
#include "launch.h"

#include "os/topology.h"

#include <sched.h>
#include <stdlib.h>
#include <string.h>

/* A package may contain nodes, or a node packages. NODE_PACKAGE is that of a node's first CPU. */
enum { NODE_PACKAGE, NODE, PACKAGE, L3, CORE, CPU, LEVELS };

typedef struct cpu_range {
    int begin, end;
} cpu_range;

struct launch_cpus {
    int ranks, threads;
    int ncpus, nslots; /* no slots: ranks are not bound */
    uint32_t ids[HKI_MAX_CPUS][LEVELS];
    cpu_range slots[HKI_MAX_CPUS];
    int groups[LEVELS];
};

static int compare_ids(const void *a, const void *b)
{
    const uint32_t *x = a, *y = b;
    for (int level = 0; level < LEVELS; level++)
        if (x[level] != y[level]) return COMPARE(x[level], y[level]);
    return 0;
}

static bool starts_group(const launch_cpus *c, int i, int level)
{
    return i == 0 || i == c->ncpus ||
           memcmp(c->ids[i - 1], c->ids[i], (size_t)(level + 1) * sizeof(uint32_t)) != 0;
}

static int count_groups(const launch_cpus *c, cpu_range range, int level)
{
    int n = 0;
    for (int i = range.begin; i < range.end; i++)
        n += starts_group(c, i, level);
    return n;
}

static void read_allowed(launch_cpus *c)
{
    hki_cpu *cpus = tool_alloc(HKI_MAX_CPUS * sizeof *cpus);
    const uint32_t n = hki_topology_cpus(cpus);
    for (const hki_cpu *cpu = cpus; cpu < cpus + n; cpu++) {
        const hki_cpu *first = cpus;
        while (first->node != cpu->node)
            first++;
        const uint32_t ids[LEVELS] = {first->package, cpu->node, cpu->package,
                                      cpu->l3,        cpu->core, cpu->number};
        if (cpu->allowed) memcpy(c->ids[c->ncpus++], ids, sizeof ids);
    }
    free(cpus);
    qsort(c->ids, (size_t)c->ncpus, sizeof *c->ids, compare_ids);
    for (int level = 0; level < LEVELS; level++)
        c->groups[level] = count_groups(c, (cpu_range){0, c->ncpus}, level);
}

/* Appends the slots of at least `cores` cores that fit into the groups of a range. Groups that are
 * too small are merged, but only if there is not a rank for each. */
static void cut_range(launch_cpus *c, cpu_range range, int level, int cores)
{
    int merged_begin = range.begin, merged_cores = 0;
    for (cpu_range group = {range.begin, range.begin + 1}; group.end <= range.end; group.end++) {
        if (!starts_group(c, group.end, level)) continue;
        const int own = count_groups(c, group, CORE);
        if (c->ranks < c->groups[level]) merged_cores += own;
        if (own >= cores && level < CORE)
            cut_range(c, group, level + 1, cores);
        else if (own >= cores || merged_cores >= cores)
            c->slots[c->nslots++] = (cpu_range){merged_begin, group.end};
        if (own >= cores || merged_cores >= cores) {
            merged_begin = group.end;
            merged_cores = 0;
        }
        group.begin = group.end;
    }
}

/* Returns the cores of the smallest slot. There must be a core for each rank. */
static int cut_into_cores(launch_cpus *c)
{
    for (int cores = c->groups[CORE] / c->ranks;; cores--) {
        c->nslots = 0;
        cut_range(c, (cpu_range){0, c->ncpus}, 0, cores);
        if (c->nslots >= c->ranks) return cores;
    }
}

/* Takes the first hardware thread of every core, and as many others as needed, evenly spaced. */
static void cut_into_threads(launch_cpus *c)
{
    const int others = c->ncpus - c->groups[CORE], needed = c->ranks - c->groups[CORE];
    for (int i = 0, k = 0; i < c->ncpus; i++)
        if (starts_group(c, i, CORE) || (others && k++ * needed % others < needed))
            c->slots[c->nslots++] = (cpu_range){i, i + 1};
}

launch_cpus *launch_cpus_new(int ranks, bool bound)
{
    launch_cpus *c = tool_alloc(sizeof *c);
    c->ranks = ranks;
    read_allowed(c);
    int cores = c->groups[CORE] / ranks;
    if (bound && cores)
        cores = cut_into_cores(c);
    else if (bound)
        cut_into_threads(c);
    const int within_quota = (int)hki_cpus() / ranks;
    c->threads = c->ncpus && cores < within_quota ? cores : within_quota;
    return c;
}

int launch_cpus_threads(const launch_cpus *c) { return c->threads ? c->threads : 1; }

void launch_cpus_bind(const launch_cpus *c, int rank)
{
    if (!c->nslots) return;
    /* Spare slots are spread evenly, so that all nodes and caches have about as many ranks. */
    const int slot = c->nslots < c->ranks ? rank % c->nslots : rank * c->nslots / c->ranks;
    cpu_set_t set[HKI_MAX_CPUS / CPU_SETSIZE];
    memset(set, 0, sizeof set);
    for (int i = c->slots[slot].begin; i < c->slots[slot].end; i++)
        CPU_SET(c->ids[i][CPU] % CPU_SETSIZE, &set[c->ids[i][CPU] / CPU_SETSIZE]);
    sched_setaffinity(0, sizeof set, set);
}
