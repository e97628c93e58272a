/* SPDX-License-Identifier: Apache-2.0
 *
 * Measures the uplink of one site after the other. It can be faster than a host's link, so several
 * hosts send at once. Each flow's size follows its own rate, so that one to a site with a slower
 * uplink does not hold up the others.
 *
 * There are at most 16 flows, so the rate is a lower bound if the hosts' links limit it. */
#include "doctor.h"

#include <stdlib.h>

enum {
    FLOWS = 16,
    FIRST_BYTES = 16 << 10,
    MAX_BYTES = 32 << 20,
    GROWTH = 4,
    ROUNDS = 12,
    SAMPLES = 2,        /* rounds in which all flows are long enough */
    TARGET_US = 300000, /* of a round, plus ROUND_TRIPS: it must outlast bursts and slow start */
    ROUND_TRIPS = 8,
    PINGS = 8
};

typedef struct uplink_flow {
    uint32_t from, to; /* ranks; no two flows have the same receiver */
    size_t bytes;
} uplink_flow;

typedef struct uplink_probe {
    doctor_job *job;
    hk_comm *comm;
    uplink_flow flows[FLOWS];
    uint32_t nflows;
    uint8_t *buffer; /* MAX_BYTES */
    uint32_t *us;    /* by rank: its time in the last step */
} uplink_probe;

bool doctor_read_sites(doctor_job *job, hk_comm *comm)
{
    hki_site id;
    const uint32_t sites = hki_site_of(comm, 0, &id);
    if (!sites || job->nsites) return sites > 0;
    job->nsites = sites;
    for (doctor_host *host = job->hosts; host < job->hosts + job->nhosts; host++) {
        hki_site_of(comm, (int)host->leader, &id);
        host->site = id.number;
        job->sites[id.number].id = id;
        job->sites[id.number].hosts++;
    }
    return true;
}

/* Returns the first rank of host `index`, if the hosts are sorted by site, from `site` on. */
static uint32_t leader_at(const doctor_job *job, uint32_t site, uint32_t index)
{
    for (; index >= job->sites[site].hosts; site = (site + 1) % job->nsites)
        index -= job->sites[site].hosts;
    const doctor_host *host = job->hosts;
    while (host->site != site || index--)
        host++;
    return host->leader;
}

/* The receivers are spread over all other sites. */
static void choose_flows(uplink_probe *p, uint32_t site)
{
    const uint32_t inside = p->job->sites[site].hosts, outside = p->job->nhosts - inside;
    p->nflows = outside < FLOWS ? outside : FLOWS;
    for (uint32_t i = 0; i < p->nflows; i++)
        p->flows[i] = (uplink_flow){leader_at(p->job, site, i % inside),
                                    leader_at(p->job, site, inside + i * outside / p->nflows),
                                    FIRST_BYTES};
}

static uint32_t us_since(uint64_t begin_ns)
{
    return (uint32_t)((hki_now_ns() - begin_ns) / 1000) + 1;
}

/* Exchanges the times, which also starts the next step. Returns false if one is 0: a failure. */
static bool share(uplink_probe *p, uint32_t own_us)
{
    bool ok = doctor_all_gather(p->job, &own_us, p->us, sizeof own_us);
    for (uint32_t r = 0; r < p->job->self.ranks; r++)
        ok = ok && p->us[r];
    return ok;
}

/* Returns the shortest round trip of the first flow, at its sender; 0 after a failure. */
static uint32_t ping(const uplink_probe *p)
{
    const uint32_t rank = p->job->self.rank;
    const bool is_sender = rank == p->flows->from;
    const int peer = (int)(is_sender ? p->flows->to : p->flows->from);
    uint32_t shortest_us = UINT32_MAX;
    for (int i = 0; i < PINGS && (is_sender || rank == p->flows->to); i++) {
        const uint64_t begin_ns = hki_now_ns();
        if ((is_sender && hk_send(p->buffer, 1, HK_U8, peer, p->comm, NULL, NULL)) ||
            hk_recv(p->buffer, 1, HK_U8, peer, p->comm, NULL, NULL) ||
            (!is_sender && hk_send(p->buffer, 1, HK_U8, peer, p->comm, NULL, NULL)))
            return 0;
        const uint32_t us = us_since(begin_ns);
        if (us < shortest_us) shortest_us = us;
    }
    return shortest_us;
}

/* Returns how long this rank's flows take; 0 after a failure. */
static uint32_t transfer(const uplink_probe *p)
{
    const uint64_t begin_ns = hki_now_ns();
    const uint32_t rank = p->job->self.rank;
    hk_request *requests[FLOWS] = {0};
    bool ok = true;
    for (uint32_t i = 0; i < p->nflows; i++) {
        const uplink_flow *f = &p->flows[i];
        if (rank == f->from)
            ok &= !hk_send(p->buffer, f->bytes, HK_U8, (int)f->to, p->comm, NULL, &requests[i]);
        if (rank == f->to)
            ok &= !hk_recv(p->buffer, f->bytes, HK_U8, (int)f->from, p->comm, NULL, &requests[i]);
    }
    for (uint32_t i = 0; i < p->nflows; i++)
        ok &= !hk_wait(&requests[i]);
    return ok ? us_since(begin_ns) : 0;
}

/* Returns the rate of the last round, or 0 if a flow was too short. Sets the next sizes. */
static double evaluate(uplink_probe *p, double round_trip_us, bool is_last)
{
    const double target_us = TARGET_US + ROUND_TRIPS * round_trip_us;
    double bytes = 0, longest_us = 0;
    bool is_long = true;
    for (uplink_flow *f = p->flows; f < p->flows + p->nflows; f++) {
        const double us = p->us[f->to], factor = target_us / us,
                     next = (double)f->bytes * (factor < GROWTH ? factor : GROWTH);
        bytes += (double)f->bytes;
        if (us > longest_us) longest_us = us;
        if (p->us[f->from] > longest_us) longest_us = p->us[f->from];
        is_long = is_long && (2 * us >= target_us || f->bytes == MAX_BYTES);
        f->bytes = next < MAX_BYTES ? (size_t)next + 1 : MAX_BYTES;
    }
    /* The receiver's grant and the data each pay the delay. */
    if (longest_us > 2 * round_trip_us) longest_us -= round_trip_us;
    return is_long || is_last ? bytes / longest_us : 0;
}

static bool measure_uplink(uplink_probe *p, doctor_site *site)
{
    if (!share(p, ping(p))) return false;
    site->round_trip_us = p->us[p->flows->from];
    for (int round = 1, samples = 0; round <= ROUNDS && samples < SAMPLES; round++) {
        if (!share(p, transfer(p))) return false;
        const double mb_per_s = evaluate(p, site->round_trip_us, round == ROUNDS);
        samples += mb_per_s > 0;
        if (mb_per_s > site->mb_per_s) site->mb_per_s = mb_per_s;
    }
    return true;
}

bool doctor_measure_uplinks(doctor_job *job, hk_comm *comm)
{
    uplink_probe p = {.job = job,
                      .comm = comm,
                      .buffer = tool_alloc(MAX_BYTES),
                      .us = tool_alloc(job->self.ranks * sizeof *p.us)};
    bool ok = true;
    for (uint32_t s = 0; ok && s < job->nsites; s++) {
        choose_flows(&p, s);
        ok = measure_uplink(&p, &job->sites[s]);
    }
    free(p.us);
    free(p.buffer);
    return ok;
}
