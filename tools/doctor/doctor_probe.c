/* SPDX-License-Identifier: Apache-2.0
 * Tests the connections between all hosts, and has the library measure their links. Each probe has
 * its own communicator, so a failure does not spoil the next one. */
#include "doctor.h"

#include "comm/lifecycle.h"
#include "comm/link_update.h"
#include "diag/path_verdict.h"
#include "control/remote.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum {
    MESSAGE_BYTES = 16 << 10, /* above any MTU, and too large for the peer's own connection */
    CONNECT_US = 10000000,    /* the library tries each address of a peer for 2 s */
    OTHER_CONNECT_US = 2000000,
    LOSS_ROUNDS = 16,   /* of messages, between two exchanges of results */
    LOSS_TEST_MS = 600, /* at least, and so many rounds, if nothing is retransmitted */
    LOSS_TEST_ROUNDS = 160,
    MAX_LOSS_TEST_MS = 8000,
    OTHER_NETWORKS = 3,
    CONFIRMATIONS = 2, /* of a low rate, each within 10 % */
    FIRST_PROBES = 4,
    RETRY_RTT_US = 100000, /* above it, each probe takes several seconds */
    RETRIES = 12,
    RETRY_PAUSE_US = 50000
};

/* Exchanges the results, and returns whether all ranks have succeeded. */
static bool agree(doctor_job *job, const doctor_result *own, doctor_result *all)
{
    const bool gathered = doctor_all_gather(job, own, all, sizeof *own);
    doctor_accept_results(job, all);
    return gathered && !doctor_failed(job, all);
}

static void note_error(doctor_result *own, const char *error, uint64_t begin_ns)
{
    if (*own->error) return;
    snprintf(own->error, sizeof own->error, "%s", error);
    own->failed_after_us = (hki_now_ns() - begin_ns) / 1000;
}

/* Returns NULL with an error in `own`. */
static hk_comm *create(doctor_job *job, bool measure, doctor_result *own)
{
    hk_config config = HK_CONFIG_INIT;
    hk_comm *comm = NULL;
    const uint64_t begin_ns = hki_now_ns();
    config.timeout_us = hki_min(job->self.init_timeout_us, CONNECT_US) + 1000000;
    config.heartbeat_timeout_us = UINT64_MAX;
    setenv("HOCKET_TUNE", measure ? "" : "off", 1); /* never the rates of a tune file */
    if (hki_comm_create_env(&comm, &config)) {
        note_error(own, hk_last_error(NULL), begin_ns);
        return comm;
    }
    if (!job->engine) job->engine = hki_engine_get(&(hk_status){0}, (char[160]){0});
    if (measure && !hki_comm_usable(comm))
        hki_link_update_now(comm, comm->settings.timeout_us, true);
    hk_tool_routes_read(comm, &own->routes);
    const hki_job *its = comm->peer_block->job;
    if (its && its->cipher && !job->cipher) job->cipher = hki_cipher_name(its->cipher);
    return comm;
}

static void destroy(hk_comm *comm, bool ok)
{
    if (comm && !ok) hk_comm_abort(comm);
    hk_comm_destroy(comm);
}

/* ---- Connections */

/* The first rank of each host sends to that of every other. Pending requests are freed, so the
 * communicator owns `buffers`, a message per host, until it is destroyed. */
static void exchange(doctor_job *job, hk_comm *comm, uint8_t *buffers, uint64_t wait_us,
                     doctor_result *own)
{
    static const uint8_t message[MESSAGE_BYTES];
    const uint64_t begin_ns = hki_now_ns();
    hk_request *(*requests)[2] = tool_alloc(job->nhosts * sizeof *requests);
    for (uint32_t h = 0; h < job->nhosts; h++) {
        const int peer = (int)job->hosts[h].leader;
        if (job->hosts[h].leader == job->self.rank) continue;
        if (hk_recv(buffers + (size_t)h * MESSAGE_BYTES, MESSAGE_BYTES, HK_U8, peer, comm, NULL,
                    &requests[h][0]) ||
            hk_send(message, MESSAGE_BYTES, HK_U8, peer, comm, NULL, &requests[h][1]))
            note_error(own, hk_last_error(comm), begin_ns);
    }
    for (uint32_t h = 0; h < job->nhosts; h++) {
        bool pending = false;
        for (int i = 0; i < 2; i++) {
            const uint64_t left_us = wait_us - hki_min((hki_now_ns() - begin_ns) / 1000, wait_us);
            const hk_status status = hk_wait_for(&requests[h][i], left_us);
            pending |= status == HK_WAIT_EXPIRED;
            if (status && status != HK_WAIT_EXPIRED) note_error(own, hk_last_error(comm), begin_ns);
            hk_request_free(&requests[h][i]);
        }
        if (pending && own->unreachable < DOCTOR_NAMED)
            own->unreachable_ranks[own->unreachable] = job->hosts[h].leader;
        own->unreachable += pending;
    }
    free(requests);
}

/* Covers the ranks that are not the first of their host. */
static void reduce(const doctor_job *job, hk_comm *comm, doctor_result *own)
{
    const uint64_t begin_ns = hki_now_ns();
    const size_t count = 32 << 10; /* enough for all ranks of a host to use the network */
    uint32_t *values = tool_alloc(count * sizeof *values);
    for (size_t i = 0; i < count; i++)
        values[i] = 1;
    hk_options options = HK_OPTIONS_INIT;
    options.wire = "off";
    if (hk_all_reduce(values, values, count, HK_U32, HK_SUM, comm, &options, NULL))
        note_error(own, hk_last_error(comm), begin_ns);
    for (size_t i = 0; i < count; i++)
        if (values[i] != job->self.ranks) note_error(own, "all_reduce gave a wrong sum", begin_ns);
    free(values);
}

static bool leads_host(const doctor_job *job)
{
    return doctor_host_of(job, job->self.rank)->leader == job->self.rank;
}

static void read_failed_dial(hk_comm *comm, doctor_result *own)
{
    const hki_routes *routes = &comm->routes;
    char why[HKI_DIAL_TEXT];
    hki_lock_take(&comm->engine->lock);
    for (uint32_t r = 0; r < routes->shape.ranks && routes->remote && !*own->failed_dial; r++)
        if (routes->remote->ops->explain_unconnected(routes->remote, r, why))
            snprintf(own->failed_dial, sizeof own->failed_dial, "rank %u at %s", r, why);
    hki_lock_give(&comm->engine->lock);
}

/* Returns whether this process has retransmitted a segment to another host. */
static bool read_network_fault(hk_comm *comm, doctor_result *own)
{
    bool has_loss = false;
    hki_lock_take(&comm->engine->lock);
    hki_comm_check(comm, hki_now_us());
    hki_path_verdict(&comm->engine->recorder, &own->network);
    for (size_t i = 0; i < HK_FLIGHT_OWN_PATHS; i++)
        has_loss |= comm->engine->recorder.record->history.paths[i].retransmissions != 0;
    hki_lock_give(&comm->engine->lock);
    return has_loss;
}

/* One small message at a time overflows no queue, so a retransmission is the network's fault. */
static bool test_loss(doctor_job *job, hk_comm *comm, uint8_t *buffers, doctor_result *own,
                      doctor_result *all)
{
    const uint64_t begin_ns = hki_now_ns();
    for (int rounds = LOSS_ROUNDS, continues = true; continues; rounds += LOSS_ROUNDS) {
        for (int i = 0; i < LOSS_ROUNDS && leads_host(job) && !own->unreachable; i++)
            exchange(job, comm, buffers, CONNECT_US, own);
        const uint64_t ms = (hki_now_ns() - begin_ns) / 1000000;
        const bool has_loss = read_network_fault(comm, own);
        own->continues = ms < MAX_LOSS_TEST_MS &&
                         (has_loss || ms < LOSS_TEST_MS || rounds < LOSS_TEST_ROUNDS);
        if (!agree(job, own, all)) return false;
        continues = false;
        for (uint32_t r = 0; r < job->self.ranks; r++)
            continues |= all[r].continues != 0;
    }
    return true;
}

static bool connects(doctor_job *job, uint64_t wait_us, doctor_result *all)
{
    doctor_result own = {0};
    uint8_t *buffers = tool_alloc((size_t)job->nhosts * MESSAGE_BYTES);
    hk_comm *comm = create(job, false, &own);
    bool ok = agree(job, &own, all);
    if (ok && leads_host(job))
        exchange(job, comm, buffers, hki_min(job->self.init_timeout_us, wait_us), &own);
    /* A buffered send completes before its connection fails, so wait for the receivers. */
    if (ok && doctor_barrier(job) && leads_host(job)) {
        hk_tool_routes_read(comm, &own.routes);
        read_failed_dial(comm, &own);
        read_network_fault(comm, &own);
    }
    ok = ok && agree(job, &own, all);
    if (ok) reduce(job, comm, &own);
    ok = ok && agree(job, &own, all);
    if (ok) doctor_read_sites(job, comm); /* without round trips: only declared ones */
    if (ok && all == job->results && job->nhosts > 1 && !job->facts->process.rdma)
        ok = test_loss(job, comm, buffers, &own, all);
    destroy(comm, ok);
    free(buffers);
    return ok;
}

/* ---- Rates */

static void record_rate(doctor_host *host, uint32_t rate)
{
    if (rate > host->mb_per_s) host->mb_per_s = (uint32_t)hki_min(rate, host->best_mb_per_s);
    if (rate > host->best_mb_per_s) host->best_mb_per_s = rate;
}

/* Returns the rate of the slowest host, or 0. `record` also updates the job's hosts. */
static uint32_t measure(doctor_job *job, bool record)
{
    doctor_result own = {0}, *all = tool_alloc(job->self.ranks * sizeof own);
    long run_ns[2], wait_ns[2];
    doctor_read_cpu_times(&run_ns[0], &wait_ns[0]);
    hk_comm *comm = create(job, true, &own);
    doctor_read_cpu_times(&run_ns[1], &wait_ns[1]);
    const long waited_ns = wait_ns[1] - wait_ns[0], runnable_ns = waited_ns + run_ns[1] - run_ns[0];
    if (runnable_ns > 0) own.cpu_wait_percent = (uint32_t)(100 * waited_ns / runnable_ns);
    const bool ok = agree(job, &own, all);
    uint32_t slowest = ok ? UINT32_MAX : 0, busiest = 0;
    for (uint32_t h = 0; ok && h < job->nhosts; h++) {
        const doctor_result *result = &all[job->hosts[h].leader];
        const uint32_t rate = result->routes.link_mb_per_s;
        if (result->cpu_wait_percent > busiest) busiest = result->cpu_wait_percent;
        if (rate < slowest) slowest = rate;
        if (record) record_rate(&job->hosts[h], rate);
        if (record && result->routes.round_trip_us > job->round_trip_us)
            job->round_trip_us = result->routes.round_trip_us;
    }
    bool is_usable = ok;
    if (ok && record && doctor_read_sites(job, comm) && job->sites->mb_per_s <= 0)
        is_usable = doctor_measure_uplinks(job, comm);
    if (is_usable && record && !job->busiest.threads) doctor_measure_threads(job, comm);
    destroy(comm, is_usable);
    if (ok && record && busiest < job->cpu_wait_percent) job->cpu_wait_percent = busiest;
    free(all);
    return slowest;
}

/* Returns whether network i of the first host is on an interface of its own, and has an address of
 * every other host. Bridges such as docker0 have the same address everywhere. */
static bool is_alternative(const doctor_job *job, int i)
{
    const hki_subnet *first = job->facts[0].networks;
    const hki_subnet *used = doctor_used_network(job, job->hosts);
    if (!*first[i].interface || !used || !strcmp(used->interface, first[i].interface)) return false;
    for (int k = 0; k < i; k++)
        if (!strcmp(first[k].interface, first[i].interface)) return false;
    for (uint32_t h = 1; h < job->nhosts; h++) {
        const hki_subnet *other = job->facts[job->hosts[h].leader].networks;
        bool found = false;
        for (int k = 0; k < DOCTOR_NETWORKS; k++)
            found |= !strcmp(other[k].subnet, first[i].subnet) &&
                     strcmp(other[k].address, first[i].address) != 0;
        if (!found) return false;
    }
    return true;
}

/* Measures instead of trusting nominal rates, which virtual interfaces do not have. */
static void measure_other_networks(doctor_job *job)
{
    doctor_result *all = tool_alloc(job->self.ranks * sizeof *all);
    for (int i = 0; i < DOCTOR_NETWORKS && job->other_networks < OTHER_NETWORKS; i++) {
        if (*job->error || !is_alternative(job, i)) continue;
        job->other_networks++;
        setenv("HOCKET_SOCKET_IFNAME", job->facts[0].networks[i].subnet, 1);
        const uint32_t rate = connects(job, OTHER_CONNECT_US, all) ? measure(job, false) : 0;
        if (rate <= job->fastest_mb_per_s) continue;
        job->fastest = &job->facts[0].networks[i];
        job->fastest_mb_per_s = rate;
    }
    free(all);
}

/* Asks a check as if the hosts were idle, so that a disturbed probe is repeated too. */
static bool finds_problem(const doctor_job *job,
                          void (*check)(const doctor_job *, checklist_item *))
{
    checklist_item item = {0};
    doctor_job idle = *job;
    idle.cpu_wait_percent = 0;
    check(&idle, &item);
    return item.verdict == CHECKLIST_PROBLEM;
}

/* The slowest link sets the size of a probe, so those of the others are short and often too low. */
static bool rates_are_uneven(const doctor_job *job)
{
    const double slowest = doctor_slowest_mb_per_s(job);
    for (uint32_t h = 0; h < job->nhosts; h++)
        if (job->hosts[h].best_mb_per_s > 1.5 * slowest) return true;
    return false;
}

/* A probe lasts some 10 ms, so load on the hosts can halve its result. But a slow link gives the
 * same result again, and a faster network is faster every time. */
static void confirm_problems(doctor_job *job, const char *user_filter)
{
    for (int i = 0, confirmed = 0; i < RETRIES && confirmed < CONFIRMATIONS && !*job->error; i++) {
        const bool other_is_faster = finds_problem(job, doctor_check_network);
        const bool slow = finds_problem(job, doctor_check_bandwidth) &&
                          !doctor_nominal_rates_differ(job);
        if (!other_is_faster && !slow && (job->nhosts < 3 || !rates_are_uneven(job))) return;
        usleep(RETRY_PAUSE_US);
        setenv("HOCKET_SOCKET_IFNAME", user_filter, 1);
        const double known = doctor_slowest_mb_per_s(job), rate = measure(job, true);
        const bool repeated = (other_is_faster || slow) && rate >= 0.9 * known;
        confirmed = rate > 1.1 * known ? 0 : confirmed + repeated;
        if (!other_is_faster || i > CONFIRMATIONS) continue;
        setenv("HOCKET_SOCKET_IFNAME", job->fastest->subnet, 1);
        job->fastest_mb_per_s = (uint32_t)hki_min(job->fastest_mb_per_s, measure(job, false));
    }
}

static void measure_level(doctor_job *job, const char *security, uint32_t *best)
{
    doctor_result own = {0}, *all = tool_alloc(job->self.ranks * sizeof own);
    setenv("HOCKET_SECURITY", security, 1);
    hk_comm *comm = create(job, true, &own);
    const uint32_t rate = agree(job, &own, all) ? doctor_measure_busiest(job, comm) : 0;
    if (rate > *best) *best = rate;
    destroy(comm, rate);
    free(all);
}

/* Load on the hosts can lower either rate, so a difference must survive a second encrypted run. */
static void compare_with_plaintext(doctor_job *job)
{
    if (*job->error || !doctor_suspects_encryption(job)) return;
    job->encrypted_mb_per_s = job->busiest.mb_per_s;
    measure_level(job, "secret", &job->plaintext_mb_per_s);
    if (doctor_encryption_limits(job))
        measure_level(job, job->self.security, &job->encrypted_mb_per_s);
}

void doctor_probe(doctor_job *job)
{
    /* Once the library has threads, setenv may only replace values. Empty ones count as unset. */
    setenv("HOCKET_SOCKET_IFNAME", "", 0);
    setenv("HOCKET_SECURITY", "", 0);
    setenv("HOCKET_LOSSLESS", "off", 1); /* only full packets show a wrong MTU */
    const char *user_filter = hki_env("HOCKET_SOCKET_IFNAME");
    job->cpu_wait_percent = 99;
    if (!connects(job, CONNECT_US, job->results) || job->nhosts < 2 || job->facts->process.rdma)
        return;
    /* On a high-latency link, a probe may end without a rate. */
    for (int i = 0; i < FIRST_PROBES && !*job->error && !doctor_slowest_mb_per_s(job); i++)
        if (!measure(job, true) && (!job->round_trip_us || job->round_trip_us > RETRY_RTT_US))
            return;
    if (!doctor_slowest_mb_per_s(job)) return;
    measure_other_networks(job);
    confirm_problems(job, user_filter ? user_filter : "");
    setenv("HOCKET_SOCKET_IFNAME", user_filter ? user_filter : "", 1);
    compare_with_plaintext(job);
}
