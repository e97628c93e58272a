/* SPDX-License-Identifier: Apache-2.0
 * The order of the checks, and those of the job as a whole: versions, bootstrap and placement. */
#include "doctor.h"

#include <stdlib.h>
#include <string.h>

static const char same_release[] = "install the same release of hocket on all hosts, and check "
                                   "that PATH finds it under the launcher";

uint32_t doctor_other_version(const doctor_job *job)
{
    const doctor_version *v = job->versions;
    for (uint32_t r = 1; r < job->self.ranks; r++)
        if (v[r].protocol != v->protocol || strcmp(v[r].release, v->release) != 0) return r;
    return 0;
}

bool doctor_version_refused(const doctor_job *job)
{
    return strstr(job->error, "rendezvous version") || strstr(job->error, "uses another version");
}

void doctor_check_versions(const doctor_job *job, checklist_item *item)
{
    const doctor_version *v = job->versions;
    const uint32_t other = doctor_other_version(job);
    if (!other) return checklist_set(item, CHECKLIST_OK, "%s on every rank", v->release);
    checklist_set(item, CHECKLIST_PROBLEM, "%s has %s (protocol %u), but %s has %s (protocol %u)",
                  doctor_rank_text(job, other).s, v[other].release, v[other].protocol,
                  doctor_rank_text(job, 0).s, v->release, v->protocol);
    checklist_remedy(item, "%s", same_release);
}

/* The hierarchical algorithms send the same bytes for any order of ranks, and all_reduce also for
 * any number per host. But in all_gather and reduce_scatter a host's link carries the blocks of
 * all ranks that are elsewhere, so the host with the fewest ranks is the slowest. */
void doctor_check_placement(const doctor_job *job, checklist_item *item)
{
    const uint32_t ranks = job->self.ranks;
    const doctor_host *fewest = job->hosts, *most = job->hosts;
    uint32_t crossings = 0;
    if (job->nhosts < 2) return checklist_set(item, CHECKLIST_SKIPPED, "the job has one host");
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        if (host->ranks < fewest->ranks) fewest = host;
        if (host->ranks > most->ranks) most = host;
    }
    for (uint32_t r = 1; r < ranks; r++)
        crossings += job->facts[r].process.host != job->facts[r - 1].process.host;
    const uint32_t even = ranks / job->nhosts;
    const double cost = (double)(ranks - fewest->ranks) / (ranks - even);
    if (cost >= 1.25) {
        checklist_set(
            item, CHECKLIST_PROBLEM,
            "the host of %s has %u ranks, that of %s only %u: all_gather and reduce_scatter move "
            "%.2f times the bytes over its link",
            doctor_rank_text(job, most->leader).s, most->ranks,
            doctor_rank_text(job, fewest->leader).s, fewest->ranks, cost);
        checklist_remedy(item, "start at least %u ranks on each host. all_reduce is not affected",
                         even);
        return;
    }
    char range[16] = "";
    if (most->ranks > fewest->ranks) snprintf(range, sizeof range, "%u to ", fewest->ranks);
    checklist_set(item, CHECKLIST_OK, "%s%u rank%s on each of %u hosts%s", range, most->ranks,
                  most->ranks > 1 ? "s" : "", job->nhosts,
                  crossings < job->nhosts ? ""
                                          : ", interleaved: large collectives do not mind, but "
                                            "sends to the next rank cross hosts");
}

/* Returns the last rank that the error names, or 0. */
static uint32_t blamed_rank(const doctor_job *job)
{
    unsigned long rank = 0;
    for (const char *at = job->error; (at = strstr(at, "rank ")); at++)
        rank = strtoul(at + strlen("rank "), NULL, 10);
    return rank < job->self.ranks ? (uint32_t)rank : 0;
}

/* Rank 0 does not know the host of a rank that has never arrived. That rank prints it itself. */
static void report_bootstrap(const doctor_job *job, checklist_item *item)
{
    const uint32_t rank = job->versions ? blamed_rank(job) : 0;
    const char *remedy =
        "check that every rank has started, with hocket 0.3 or later, and that no firewall blocks "
        "rank 0's address and port (docs/reference/launchers.md#bootstrap). A PyTorch job may run "
        "without that port. A rank that cannot connect prints its host on its standard error";
    if (job->versions)
        remedy = "all ranks had connected. Unless one has died or is stopped, large packets are "
                 "lost: check that all interfaces and switches have the same MTU";
    if (!job->is_connected)
        remedy = "correct this setting or address: docs/reference/launchers.md#bootstrap";
    if (doctor_security_remedy(job)) remedy = doctor_security_remedy(job);
    if (doctor_version_refused(job)) remedy = same_release;
    checklist_set(item, CHECKLIST_PROBLEM, "bootstrap failed at %s%s%s", job->error,
                  rank ? "; see " : "", rank ? doctor_rank_text(job, rank).s : "");
    checklist_remedy(item, "%s", remedy);
}

void doctor_checklist(const doctor_job *job, checklist *list)
{
    static const struct {
        const char *name;
        void (*run)(const doctor_job *, checklist_item *);
    } checks[] = {
        {"versions", doctor_check_versions},
        {"cpu_quota", doctor_check_cpu_quota},
        {"cpu_binding", doctor_check_cpu_binding},
        {"numa", doctor_check_numa},
        {"open_files", doctor_check_open_files},
        {"shared_memory", doctor_check_shared_memory},
        {"locked_memory", doctor_check_locked_memory},
        {"reachability", doctor_check_reachability},
        {"security", doctor_check_security},
        {"bandwidth", doctor_check_bandwidth},
        {"network", doctor_check_network},
        {"rdma", doctor_check_rdma},
        {"placement", doctor_check_placement},
        {"cpu_load", doctor_check_cpu_load},
        {"cpu_limit", doctor_check_cpu_limit},
        {"slow_start", doctor_check_slow_start},
        {"sites", doctor_check_sites},
    };
    const char *failed = doctor_version_refused(job)   ? "versions"
                         : doctor_security_remedy(job) ? "security"
                                                       : "reachability";
    for (size_t i = 0; i < sizeof checks / sizeof *checks; i++) {
        checklist_item *item = checklist_add(list, checks[i].name);
        if (*job->error && !strcmp(item->name, failed))
            report_bootstrap(job, item);
        else if (i ? job->nhosts > 0 : job->versions != NULL)
            checks[i].run(job, item);
        else
            checklist_set(item, CHECKLIST_SKIPPED, "%s",
                          *job->error ? "bootstrap failed" : "the versions differ");
    }
}
