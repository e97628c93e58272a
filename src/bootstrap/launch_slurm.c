/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/launch_slurm.h"

#include "bootstrap/launcher_env.h"

#include <stdio.h>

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

/* "node[03-07,9],other" -> "node03" */
static void first_host(const char *list, char *out, size_t cap)
{
    size_t n = 0;
    bool inside = false;
    for (; *list && *list != ',' && *list != ']' && !(inside && *list == '-') && n + 1 < cap;
         list++) {
        if (*list == '[')
            inside = true;
        else
            out[n++] = *list;
    }
    out[n] = 0;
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
    const uint64_t step = tasks ? step_id() : 0;
    char host[128];
    if (!nodes || job == UINT32_MAX) return false;
    first_host(nodes, host, sizeof host);
    /* Jobs that get the same port have the same address too, so one waits for the other. */
    hki_rendezvous_at(&l->address, hki_rendezvous_job(name ? name : ""), host,
                      (uint16_t)(FIRST_PORT + (job + step * STEP_STRIDE) % PORTS));
    /* With `-m arbitrary`, no variable tells which node has rank 0. */
    if (tasks && HKI_LAUNCHER_ENV("SLURM_NODEID") && HKI_LAUNCHER_ENV("SLURM_LOCALID"))
        l->root = !hki_launcher_env_number("SLURM_NODEID", 0) &&
                  !hki_launcher_env_number("SLURM_LOCALID", 0);
    return true;
}
