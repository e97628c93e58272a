/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds rank, number of ranks and rendezvous address in the environment, where launchers leave
 * them. The address comes from the first of these that applies:
 *   - one rank needs none
 *   - HOCKET_ADDR and HOCKET_PORT
 *   - on one host: a local socket that is named after the launcher's job
 *   - MASTER_ADDR and MASTER_PORT (port + 1 if the agent of torchrun uses the port itself)
 *   - the launcher's key-value store, PMI-1 or PMIx; in a Slurm step, PMIx only if necessary
 *   - the first host of the Slurm step, with a port made of the job id and the step id */
#include "bootstrap/launchers/launch.h"

#include "base/value.h"
#include "bootstrap/launchers/launch_slurm.h"
#include "bootstrap/launchers/launcher_env.h"
#include "bootstrap/launchers/pmi.h"
#include "os/os.h"
#include "secure/secret.h"

#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

typedef struct source {
    const char *name, *rank, *ranks, *here;
} source; /* here: ranks on this host */

enum { FROM_HOCKET, FROM_TORCHRUN, FROM_OPEN_MPI, FROM_PMI, FROM_PMIX, FROM_SLURM };
static const source sources[] = {
    {"hocket run", "HOCKET_RANK", "HOCKET_RANKS", NULL},
    {"torchrun", "RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE"},
    {"Open MPI", "OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_SIZE"},
    {"PMI", "PMI_RANK", "PMI_SIZE", "MPI_LOCALNRANKS"},
    {"PMIx", "PMIX_RANK", "PMIX_SIZE", "PMIX_LOCAL_SIZE"},
    {"Slurm", "SLURM_PROCID", "SLURM_NTASKS", NULL},
};

#define get(name) HKI_LAUNCHER_ENV(name)

bool hki_launch_in_job(void)
{
    for (size_t i = 0; i < HKI_COUNT(sources); i++)
        if (get(sources[i].rank) && (i != FROM_SLURM || hki_launcher_env_in_slurm_step()))
            return true;
    return false;
}

static bool number(const char *text, unsigned long max, uint32_t *out)
{
    uint64_t v;
    if (!text || !hki_parse_integer(text, 0, max, &v)) return false;
    *out = (uint32_t)v;
    return true;
}

static bool read_rank(hki_launch *l, const source **from, char text[512])
{
    for (size_t i = 0; i < HKI_COUNT(sources); i++) {
        const source *s = &sources[i];
        const char *rank = get(s->rank), *ranks = get(s->ranks);
        if (!rank || !ranks) continue;
        *from = s;
        if (!number(rank, UINT32_MAX - 1, &l->rank) || !number(ranks, 65536, &l->ranks) ||
            l->ranks == 0)
            return hki_reject(text, 512,
                              "%s='%.20s' and %s='%.20s' are not a rank and a number of ranks",
                              s->rank, rank, s->ranks, ranks);
        if (l->rank >= l->ranks)
            return hki_reject(text, 512, "%s=%u is not below %s=%u: ranks count from 0", s->rank,
                              l->rank, s->ranks, l->ranks);
        l->from = s->name;
        return true;
    }
    if (get("PMIX_RANK"))
        return hki_reject(text, 512,
                          "this launcher sets PMIX_RANK, but not the number of ranks: add "
                          "PMIX_SIZE=<number of ranks> to the environment of all ranks");
    hki_writer w = {text, 512, 0};
    hki_append(&w, "no rank in the environment. Looked for");
    for (size_t i = 0; i < HKI_COUNT(sources); i++)
        hki_append(&w, "%s %s and %s (%s)", i ? "," : "", sources[i].rank, sources[i].ranks,
                   sources[i].name);
    hki_append(&w, ". Start the program with `hocket run -n 4 -- PROGRAM`");
    return false;
}

/* Uses host:port by TCP. `job` names something that is the same on all ranks. The name of the host
 * may differ. */
static bool at_host(hki_rendezvous_address *p, const char *job, const char *host,
                    const char *port_text, uint32_t plus, const char *what, char text[512])
{
    uint32_t port;
    if (!number(port_text, 65535 - plus, &port) || port + plus == 0)
        return hki_reject(text, 512, "%s: '%.40s' is not a port", what,
                          port_text ? port_text : "(unset)");
    hki_rendezvous_at(p, hki_rendezvous_job(job), host, (uint16_t)(port + plus));
    return true;
}

/* Returns the launcher's process on this host. It is not the parent of a rank behind a wrapper. */
static int daemon_pid(void)
{
    const int pid = hki_sock_pid((int)hki_launcher_env_number("PMI_FD", INT32_MAX));
    return pid ? pid : (int)getppid();
}

/* Finds a name that all ranks of the job on this host share, and that no other job has: the name of
 * the job, its port, the job id of the launcher, or else the process of its daemon. */
static void job_name(const source *s, char *out, size_t cap)
{
    const char *job = get("HOCKET_JOB"), *port = get("MASTER_PORT"), *slurm = get("SLURM_JOB_ID");
    const char *pmix = get("PMIX_NAMESPACE"), *ompi = get("OMPI_MCA_ess_base_jobid");
    const char *step = get("SLURM_STEP_ID");
    if (job)
        snprintf(out, cap, "job-%s", job);
    else if (port)
        snprintf(out, cap, "port-%.20s", port);
    else if (pmix)
        snprintf(out, cap, "pmix-%s", pmix);
    else if (ompi)
        snprintf(out, cap, "ompi-%.40s-%d", ompi, (int)getppid());
    else if (slurm)
        snprintf(out, cap, "slurm-%.40s.%.20s", slurm, step ? step : "0");
    else
        snprintf(out, cap, "%s-%d", s->name, daemon_pid());
}

/* Returns whether the launcher says that all ranks are on this host. */
static bool on_one_host(const hki_launch *l, const source *s)
{
    uint32_t n;
    const char *master = get("MASTER_ADDR");
    const bool named = get("HOCKET_JOB") && !get("HOCKET_ADDR");
    if (named && hki_launcher_env_job_is_generated()) return true;
    if (s->here && number(get(s->here), 65536, &n)) return n == l->ranks;
    /* An allocation of one node can be a part of a job that was started by hand. */
    if (master) return named && (hki_address_is_loopback(master) || !get("MASTER_PORT"));
    if (named && s == &sources[FROM_HOCKET]) return true;
    /* The job may span allocations, or steps of one task. */
    if (get("HOCKET_JOB") || l->ranks == 1) return false;
    return number(get("SLURM_NNODES"), 65536, &n) && n == 1;
}

static bool at_local_socket(hki_rendezvous_address *p, const char *name)
{
    p->job = hki_hash_bytes(11, name, strlen(name));
    snprintf(p->local, sizeof p->local, "hocket-%016llx", (unsigned long long)p->job);
    snprintf(p->shown, sizeof p->shown, "this host (%.120s)", name);
    return true;
}

/* Under srun, only these jobs may use PMIx. hki_launch_exchange decides whether they need it. */
static bool wants_slurm_pmix(void)
{
    uint64_t security = 0;
    hki_env_value("HOCKET_SECURITY", NULL, &security, (char[160]){0});
    return hki_slurm_serves_pmix() &&
           (security == HKI_SECRET || security == HKI_PRIVATE || hki_pmi_shared_with_mpi());
}

static hki_launch_store find_store(const source *s)
{
    if (s == &sources[FROM_OPEN_MPI] || s == &sources[FROM_PMIX])
        return get("PMIX_NAMESPACE") ? HKI_STORE_PMIX : HKI_STORE_NONE;
    if (s == &sources[FROM_SLURM] && wants_slurm_pmix()) return HKI_STORE_PMIX;
    /* Unlike Hydra, which sets MPI_LOCALNRANKS, Slurm serves one PMI client per task. */
    const bool reserved = hki_launcher_env_in_slurm_step() && !get("MPI_LOCALNRANKS") &&
                          hki_pmi_shared_with_mpi();
    return get("PMI_FD") && !reserved ? HKI_STORE_PMI : HKI_STORE_NONE;
}

static bool find_address(hki_launch *l, const source *s, char text[512])
{
    hki_rendezvous_address *p = &l->address;
    const char *addr = get("HOCKET_ADDR"), *master = get("MASTER_ADDR");
    const char *job = get("HOCKET_JOB");
    char name[HKI_LAUNCHER_VALUE_BYTES + 8];
    job_name(s, name, sizeof name);
    if (addr) {
        return at_host(p, job ? job : "", addr, get("HOCKET_PORT"), 0,
                       "HOCKET_ADDR and HOCKET_PORT", text);
    }
    if (on_one_host(l, s)) return at_local_socket(p, name);
    if (master) {
        const char *run = job ? job : get("TORCHELASTIC_RUN_ID");
        const bool agent = hki_is_on(get("TORCHELASTIC_USE_AGENT_STORE"));
        if (!at_host(p, run ? run : "", master, get("MASTER_PORT"), agent,
                     "MASTER_ADDR and MASTER_PORT", text))
            return false;
        p->tcp_optional = job; /* on one host, HOCKET_JOB is all that ranks need */
        return true;
    }
    const bool several_hosts = get(s->here) || (s == &sources[FROM_SLURM] &&
                                                hki_launcher_env_number("SLURM_NNODES", 1) > 1);
    if (job && !several_hosts) return at_local_socket(p, name);
    l->store = find_store(s);
    if (hki_slurm_find_address(l) || l->store != HKI_STORE_NONE) return true;
    if (job) return at_local_socket(p, name);
    return hki_reject(
        text, 512,
        "rank %u of %u (%s), but no address where the ranks can meet. Looked for HOCKET_ADDR "
        "and HOCKET_PORT, "
        "MASTER_ADDR and MASTER_PORT, a job on one host, PMI_FD, SLURM_JOB_NODELIST. Add "
        "HOCKET_ADDR=<host of rank 0> HOCKET_PORT=<free port> to the environment of all ranks",
        l->rank, l->ranks, l->from);
}

bool hki_launch_on_one_host(void)
{
    const source *s;
    char text[512];
    hki_launch l = {0};
    return read_rank(&l, &s, text) && on_one_host(&l, s);
}

uint32_t hki_launch_ranks(void)
{
    const source *s;
    char text[512];
    hki_launch l = {0};
    return read_rank(&l, &s, text) ? l.ranks : 0;
}

bool hki_launch_read(hki_launch *l, char text[512])
{
    const source *s = NULL;
    memset(l, 0, sizeof *l);
    const bool has_rank = read_rank(l, &s, text);
    /* With HOCKET_ADDR, a batch script may start the other ranks by other means. */
    const bool needs_srun = !s ||
                            (s == &sources[FROM_SLURM] && l->ranks > 1 && !get("HOCKET_ADDR"));
    if (needs_srun && hki_slurm_lacks_srun())
        return hki_reject(text, 512,
                          "this is a Slurm job, but not a job step (SLURM_STEP_ID), so no other "
                          "rank was started. Start the program with `srun PROGRAM`");
    l->root = l->rank == 0;
    if (!has_rank || (l->ranks > 1 && !find_address(l, s, text))) return false;
    hki_identity_read(l->rank, l->ranks, l->identity);
    /* No other job has a socket named after HOCKET_JOB. */
    const bool unique = !l->address.port && get("HOCKET_JOB");
    if (!unique) l->address.identity = l->identity;
    return true;
}
