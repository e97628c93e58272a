/* SPDX-License-Identifier: Apache-2.0
 * Validates what the ranks have sent, and answers the queries that several checks share. */
#include "doctor.h"

#include "common/output.h"

#include <string.h>

#define TERMINATE(text) ((text)[sizeof(text) - 1] = 0)

void doctor_accept_versions(doctor_job *job)
{
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        TERMINATE(job->versions[r].release);
        TERMINATE(job->versions[r].host);
    }
}

void doctor_accept_facts(doctor_job *job)
{
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        doctor_facts *facts = &job->facts[r];
        TERMINATE(facts->selected_port.name);
        TERMINATE(facts->fastest_port.name);
        for (hki_subnet *n = facts->networks; n < facts->networks + DOCTOR_NETWORKS; n++) {
            TERMINATE(n->interface);
            TERMINATE(n->address);
            TERMINATE(n->subnet);
        }
        doctor_host *host = doctor_host_of(job, r);
        if (host == job->hosts + job->nhosts)
            job->hosts[job->nhosts++] = (doctor_host){.leader = r};
        host->ranks++;
    }
}

void doctor_accept_results(const doctor_job *job, doctor_result *results)
{
    for (doctor_result *result = results; result < results + job->self.ranks; result++) {
        TERMINATE(result->error);
        TERMINATE(result->routes.address);
        TERMINATE(result->failed_dial);
        TERMINATE(result->network.summary);
        TERMINATE(result->network.remedy);
        for (int i = 0; i < DOCTOR_NAMED; i++)
            result->unreachable_ranks[i] %= job->self.ranks;
    }
}

bool doctor_failed(const doctor_job *job, const doctor_result *results)
{
    for (uint32_t r = 0; r < job->self.ranks; r++)
        if (*results[r].error || results[r].unreachable) return true;
    return false;
}

doctor_host *doctor_host_of(const doctor_job *job, uint32_t rank)
{
    doctor_host *host = job->hosts;
    while (host < job->hosts + job->nhosts &&
           job->facts[host->leader].process.host != job->facts[rank].process.host)
        host++;
    return host;
}

const hki_subnet *doctor_used_network(const doctor_job *job, const doctor_host *host)
{
    const hki_subnet *networks = job->facts[host->leader].networks;
    const char *address = job->results[host->leader].routes.address;
    for (int i = 0; *address && i < DOCTOR_NETWORKS; i++)
        if (!strcmp(networks[i].address, address)) return &networks[i];
    return NULL;
}

uint32_t doctor_slowest_mb_per_s(const doctor_job *job)
{
    uint32_t slowest = UINT32_MAX;
    for (uint32_t h = 0; h < job->nhosts; h++)
        if (job->hosts[h].mb_per_s < slowest) slowest = job->hosts[h].mb_per_s;
    return slowest;
}

doctor_text doctor_rank_text(const doctor_job *job, uint32_t rank)
{
    doctor_text text;
    snprintf(text.s, sizeof text.s, "rank %u (host %s)", rank, job->versions[rank].host);
    return text;
}

doctor_text doctor_rate_text(double mb_per_s)
{
    doctor_text text;
    const bool giga = mb_per_s * 8 >= 999.5;
    snprintf(text.s, sizeof text.s, "%.3g %cbit/s", mb_per_s * 8 / (giga ? 1000 : 1),
             giga ? 'G' : 'M');
    return text;
}

doctor_text doctor_cpus_text(const cpu_set_t *cpus)
{
    doctor_text text;
    bool has[CPU_SETSIZE];
    for (int cpu = 0; cpu < CPU_SETSIZE; cpu++)
        has[cpu] = CPU_ISSET(cpu, cpus);
    output_ranges(text.s, 96, has, CPU_SETSIZE, 2);
    return text;
}
