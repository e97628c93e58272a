/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/launchers/launch_slurm.h"

#include "bootstrap/launchers/launcher_env.h"

#include <stdio.h>
#include <stdlib.h>

/* The ports end below Linux's ephemeral range. The stride is coprime to their number, so the steps
 * of a job get different ones, and large, so that they avoid those of the next jobs. */
enum { FIRST_PORT = 20000, PORTS = 32768 - FIRST_PORT, STEP_STRIDE = 7919 };

static uint32_t step_id(void) { return hki_launcher_env_number("SLURM_STEP_ID", UINT32_MAX); }

bool hki_slurm_lacks_srun(void)
{
    return !hki_launcher_env_in_slurm_step() && hki_launcher_env_number("SLURM_PROCID", 1) == 0;
}

bool hki_slurm_serves_pmix(void)
{
    const char *nspace = HKI_LAUNCHER_ENV("PMIX_NAMESPACE");
    char own[64];
    snprintf(own, sizeof own, "slurm.pmix.%u.%u", hki_launcher_env_number("SLURM_JOB_ID", 0),
             step_id());
    return nspace && !strcmp(nspace, own);
}

/* Expands a host list: nodes 0 to 3 of "n[03-04,9],other" are n03, n04, n9 and other. */
static bool node_name(const char *list, uint32_t node, char *name, size_t cap)
{
    while (*list) {
        const char *prefix = list;
        const int length = (int)strcspn(list, "[,");
        list += length;
        if (*list != '[' && node-- == 0) return snprintf(name, cap, "%.*s", length, prefix) > 0;
        for (bool more = *list == '['; more; more = *list == ',') {
            char *end = NULL;
            const unsigned long first = strtoul(++list, &end, 10);
            const int width = (int)(end - list);
            const unsigned long last = *end == '-' ? strtoul(end + 1, &end, 10) : first;
            if (node == 0) /* as written, since it may be letters */
                return snprintf(name, cap, "%.*s%.*s", length, prefix, (int)strcspn(list, "-,]"),
                                list) > 0;
            if (node <= last - first)
                return snprintf(name, cap, "%.*s%0*lu", length, prefix, width, first + node) > 0;
            node -= (uint32_t)(last - first + 1);
            list = end;
        }
        list += strspn(list, "],");
    }
    return false;
}

bool hki_slurm_step_node(uint32_t node, char *name, size_t cap)
{
    const char *list = getenv("SLURM_STEP_NODELIST"); /* HKI_LAUNCHER_ENV would shorten it */
    return list && node_name(list, node, name, cap);
}

/* Returns whether Slurm has started a daemon of mpirun on every node, as from a login node. In any
 * other case, some ranks may have been started through ssh, without Slurm's variables. */
static bool daemons_are_tasks(const char *step_nodes, const char *job_nodes)
{
    /* Server 0 is mpirun itself, whose ranks inherit the step of the user's shell. */
    const char *server = HKI_LAUNCHER_ENV("PMIX_SERVER_URI2");
    return HKI_LAUNCHER_ENV("OMPI_COMM_WORLD_RANK") && server && !strstr(server, ".0;") &&
           hki_launcher_env_in_slurm_step() && step_nodes && job_nodes &&
           !strcmp(step_nodes, job_nodes);
}

/* Returns whether each rank is one task of this step. If not, as under mpirun, the ranks may see
 * different steps or none. */
static bool ranks_are_tasks(const hki_launch *l)
{
    const uint32_t job_tasks = hki_launcher_env_number("SLURM_NTASKS", 0);
    return hki_launcher_env_in_slurm_step() && !HKI_LAUNCHER_ENV("OMPI_COMM_WORLD_RANK") &&
           hki_launcher_env_number("SLURM_STEP_NUM_TASKS", job_tasks) == l->ranks;
}

bool hki_slurm_find_address(hki_launch *l)
{
    const bool tasks = ranks_are_tasks(l);
    const char *job_nodes = HKI_LAUNCHER_ENV("SLURM_JOB_NODELIST");
    const char *step_nodes = HKI_LAUNCHER_ENV("SLURM_STEP_NODELIST");
    const char *nodes = step_nodes && (tasks || !job_nodes) ? step_nodes : job_nodes;
    const char *name = HKI_LAUNCHER_ENV("HOCKET_JOB");
    const uint64_t job = hki_launcher_env_number("SLURM_JOB_ID", UINT32_MAX);
    char host[128];
    if (!nodes || job == UINT32_MAX || !node_name(nodes, 0, host, sizeof host)) return false;
    if (tasks) l->step = HKI_STEP_RANKS;
    if (daemons_are_tasks(step_nodes, job_nodes)) l->step = HKI_STEP_DAEMONS;
    const uint64_t step = l->step == HKI_STEP_NONE ? 0 : step_id();
    /* Jobs that get the same port have the same address too, so one waits for the other. */
    hki_rendezvous_at(&l->address, hki_rendezvous_job(name ? name : ""), host,
                      (uint16_t)(FIRST_PORT + (job + step * STEP_STRIDE) % PORTS));
    /* With `-m arbitrary`, no variable tells which node has rank 0. */
    if (tasks && HKI_LAUNCHER_ENV("SLURM_NODEID") && HKI_LAUNCHER_ENV("SLURM_LOCALID"))
        l->root = !hki_launcher_env_number("SLURM_NODEID", 0) &&
                  !hki_launcher_env_number("SLURM_LOCALID", 0);
    return true;
}
