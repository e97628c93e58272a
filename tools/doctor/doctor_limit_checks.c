/* SPDX-License-Identifier: Apache-2.0
 * Checks the resource limits of the ranks against what docs/reference/launchers.md says that hocket
 * uses. */
#include "doctor.h"

#include <inttypes.h>

enum {
    FILES_PER_REMOTE_RANK = 6,
    FILES_PER_LOCAL_RANK = 3, /* during bootstrap */
    PROGRAM_FILES = 64,
    COMMUNICATORS = 4, /* that a job should have room for */
    COMMUNICATOR_MIB = 4,
    MIXED_COMMUNICATOR_MIB = 25,
    SEGMENTS_IN_ADDRESS_SPACE = 64,
    PINNED_MIB_PER_PEER = 3
};

/* Returns how many ranks it reaches by TCP or RDMA. */
static uint32_t remote_ranks(const doctor_job *job, uint32_t rank)
{
    const uint32_t shared = job->results[rank].routes.shared_ranks, ranks = job->self.ranks;
    if (shared && shared <= ranks) return ranks - shared;
    return job->nhosts == 1 && job->facts[rank].process.rdma
               ? ranks - 1
               : ranks - doctor_host_of(job, rank)->ranks;
}

/* The rank that has the least of what it needs. */
typedef struct limit_margin {
    uint32_t rank;
    uint64_t limit, needed;
} limit_margin;

static void keep_tightest(limit_margin *m, uint32_t rank, uint64_t limit, uint64_t needed)
{
    if (!rank || (double)limit * (double)m->needed < (double)m->limit * (double)needed)
        *m = (limit_margin){rank, limit, needed};
}

static checklist_verdict verdict_of(const limit_margin *m)
{
    return m->limit < m->needed ? CHECKLIST_PROBLEM : CHECKLIST_OK;
}

void doctor_check_open_files(const doctor_job *job, checklist_item *item)
{
    limit_margin m = {0};
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const uint64_t remote = remote_ranks(job, r), local = job->self.ranks - remote;
        keep_tightest(&m, r, job->facts[r].open_files,
                      PROGRAM_FILES + FILES_PER_LOCAL_RANK * local +
                          FILES_PER_REMOTE_RANK * remote);
    }
    checklist_set(item, verdict_of(&m), "%s may open %" PRIu64 " files, and needs up to %" PRIu64,
                  doctor_rank_text(job, m.rank).s, m.limit, m.needed);
    if (item->verdict == CHECKLIST_PROBLEM)
        checklist_remedy(item,
                         "raise the hard limit, `ulimit -Hn`, to at least %" PRIu64
                         " (Docker: --ulimit nofile; systemd: LimitNOFILE)",
                         m.needed);
}

/* Reports a host whose ranks use the network among themselves. With RDMA on a single host, that is
 * what the user has asked for. */
static bool report_unshared(const doctor_job *job, checklist_item *item)
{
    for (const doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        const uint32_t shared = job->results[host->leader].routes.shared_ranks;
        if (!shared || shared >= host->ranks) continue;
        if (job->nhosts == 1 && job->facts->process.rdma) continue;
        checklist_set(
            item, CHECKLIST_PROBLEM,
            "%s and the other %u of its host do not share memory, and use the network instead",
            doctor_rank_text(job, host->leader).s, host->ranks - 1);
        checklist_remedy(item, "unset HOCKET_TRANSPORT=tcp. Otherwise HOCKET_DEBUG=INFO "
                               "HOCKET_DEBUG_SUBSYS=SHM shows why the memfd cannot be shared");
        return true;
    }
    return false;
}

void doctor_check_shared_memory(const doctor_job *job, checklist_item *item)
{
    limit_margin m = {0};
    for (uint32_t r = 0; r < job->self.ranks; r++) {
        const bool mixed = job->nhosts > 1 && doctor_host_of(job, r)->ranks > 1;
        keep_tightest(&m, r, job->facts[r].process.segment_bytes >> 20,
                      (uint64_t)COMMUNICATORS *
                          (mixed ? MIXED_COMMUNICATOR_MIB : COMMUNICATOR_MIB));
    }
    if (verdict_of(&m) == CHECKLIST_OK && report_unshared(job, item)) return;
    checklist_set(item, verdict_of(&m),
                  "%s may share %" PRIu64 " MiB; %d communicators need %" PRIu64 " MiB",
                  doctor_rank_text(job, m.rank).s, m.limit, COMMUNICATORS, m.needed);
    if (item->verdict == CHECKLIST_OK) return;
    const doctor_facts *facts = &job->facts[m.rank];
    const bool file = facts->file_bytes < facts->address_bytes / SEGMENTS_IN_ADDRESS_SPACE;
    checklist_remedy(item, "raise `ulimit %s` from %" PRIu64 " to %" PRIu64 " KiB, or to unlimited",
                     file ? "-f" : "-v", (file ? facts->file_bytes : facts->address_bytes) >> 10,
                     (m.needed << 10) * (file ? 1 : SEGMENTS_IN_ADDRESS_SPACE));
}

void doctor_check_locked_memory(const doctor_job *job, checklist_item *item)
{
    limit_margin m = {0};
    if (!job->facts->process.rdma)
        return checklist_set(item, CHECKLIST_SKIPPED, "only RDMA pins memory");
    for (uint32_t r = 0; r < job->self.ranks; r++)
        keep_tightest(&m, r, job->facts[r].locked_bytes >> 20,
                      (uint64_t)COMMUNICATORS * PINNED_MIB_PER_PEER * remote_ranks(job, r));
    if (job->facts[m.rank].locked_bytes == UINT64_MAX)
        return checklist_set(item, CHECKLIST_OK, "unlimited");
    checklist_set(item, verdict_of(&m),
                  "%s may pin %" PRIu64 " MiB; %d communicators need up to %" PRIu64 " MiB",
                  doctor_rank_text(job, m.rank).s, m.limit, COMMUNICATORS, m.needed);
    if (item->verdict == CHECKLIST_PROBLEM)
        checklist_remedy(item, "set `ulimit -l unlimited` (Docker: --ulimit memlock=-1)");
}
