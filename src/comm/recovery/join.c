/* SPDX-License-Identifier: Apache-2.0 */
#include "comm/recovery/join.h"

#include "bootstrap/connect_back.h"
#include "bootstrap/launchers/launch.h"
#include "comm/recovery/join_dir.h"
#include "comm/lifecycle.h"
#include "diag/log.h"
#include "net/tcp/tcp_address.h"
#include "comm/recovery/membership.h"

#define POLL_US 20000
#define FIRST_PAUSE_US 100000 /* after a failed attempt; it doubles */
#define LAST_PAUSE_US 60000000
#define BOOTSTRAP_ROUND_TRIPS 40
#define FIREWALL_US 5000000   /* between hosts: to connect back, past addresses that are silent */
#define ASSUMED_RTT_US 300000 /* by a new rank, which has no connection yet and delays nobody */

/* The new ranks are already waiting, so a bootstrap that takes longer has stalled. */
static uint64_t bootstrap_timeout_us(uint32_t ranks, uint64_t rtt_us, bool is_local)
{
    return 3000000 + 20000 * (uint64_t)ranks + BOOTSTRAP_ROUND_TRIPS * rtt_us +
           (is_local ? 0 : FIREWALL_US);
}

hk_status hki_join_settings(bool *joins)
{
    char error[160];
    uint64_t on;
    const char *dir = hki_env_path("HOCKET_JOIN_DIR");
    if (!hki_env_value("HOCKET_JOIN", NULL, &on, error) || (dir && !hki_join_dir_check(dir, error)))
        return hki_error(NULL, HK_INVALID, "%s", error);
    *joins = on;
    if (dir || !on) return HK_OK;
    return hki_error(NULL, HK_INVALID,
                     "HOCKET_JOIN is on, but HOCKET_JOIN_DIR is not set: set it as in the job");
}

/* ---- The new process */

static void pause_until(uint64_t until_us)
{
    while (hki_now_us() < until_us)
        hki_sleep_us(-1, POLL_US);
}

/* Returns HK_OK, HK_TIMEOUT, or HK_SYSTEM with text. */
static hk_status poll_offer(const char *dir, const hk_id *address, uint64_t deadline_us,
                            hki_join_offer *offer)
{
    for (bool offered = false; !offered;) {
        hki_join_request request = {.machine = hki_machine_key(), .address = *address};
        hki_random(&request.token, sizeof request.token);
        if (hki_now_us() >= deadline_us) return HK_TIMEOUT;
        void *lock = hki_join_request_create(dir, &request);
        if (!lock)
            return hki_error(NULL, HK_SYSTEM,
                             "cannot create and lock a file in HOCKET_JOIN_DIR='%.80s': %s: use "
                             "a file system that supports flock",
                             dir, strerror(errno));
        bool pending;
        do {
            hki_sleep_us(-1, POLL_US);
            pending = hki_join_request_pending(dir, &request);
        } while (pending && hki_now_us() < deadline_us);
        offered = !pending && hki_join_offer_read(dir, &request, offer) &&
                  offer->ranks <= HKI_MAX_MEMBERS;
        hki_join_request_close(dir, &request, lock);
    }
    return HK_OK;
}

/* A job on one host opens no port. But the launcher of a single process does not know the job's
 * hosts, so a second attempt listens in any case. */
static hk_status await_offer(const char *dir, bool is_first, uint64_t deadline_us,
                             hki_join_offer *offer)
{
    hk_id address = {0};
    if (!is_first || !hki_launch_on_one_host()) hki_id_create_for(&address, false);
    const hk_status status = poll_offer(dir, &address, deadline_us, offer);
    if (!status) hki_id_add_back(&offer->id, offer->rank, &address);
    hki_id_close(&address);
    return status;
}

hk_status hki_comm_join(hk_comm **comm, const hk_config *given)
{
    char error[HKI_TEXT];
    hki_settings s;
    if (hki_settings_read(&s, given, error)) return hki_error(NULL, HK_INVALID, "%s", error);
    hk_config config = HK_CONFIG_INIT;
    if (given) memcpy(&config, given, hki_min(sizeof config, given->size));
    config.size = sizeof config;
    const char *dir = hki_env_path("HOCKET_JOIN_DIR");
    const uint64_t deadline_us = hki_now_us() + s.timeout_us;
    snprintf(error, sizeof error,
             "check that the job is running, uses the same folder and calls hk_comm_admit");
    hki_join_offer offer = {0};
    hki_launcher_record *launcher = hki_launcher();
    const uint64_t joined = launcher ? atomic_load(&launcher->uid) : 0;
    hk_status status;
    for (uint64_t pause_us = FIRST_PAUSE_US;
         !(status = await_offer(dir, pause_us == FIRST_PAUSE_US, deadline_us, &offer));
         pause_us = hki_min(2 * pause_us, LAST_PAUSE_US)) {
        config.init_timeout_us = bootstrap_timeout_us(offer.ranks, ASSUMED_RTT_US, false);
        status = hki_comm_grow(NULL, offer.ranks, &offer.id, offer.rank, comm, &config);
        if (status != HK_BOOT && !hk_breaks(status)) return status;
        snprintf(error, sizeof error, "%s", hki_last_error(NULL));
        if (launcher) atomic_store(&launcher->uid, joined); /* it was not admitted */
        pause_until(hki_min(deadline_us, hki_now_us() + pause_us));
    }
    if (status != HK_TIMEOUT) return status;
    return hki_error(NULL, HK_BOOT, "not admitted through HOCKET_JOIN_DIR='%.60s' in %g s: %s", dir,
                     (double)s.timeout_us / 1e6, error);
}

/* ---- The members */

typedef struct admit_call {
    const char *dir;
    hki_join_request *requests; /* that this rank has found */
    uint32_t n;
    bool answers; /* this rank was chosen to write the offers */
    hk_id id;
} admit_call;

/* A failure here recurs in every step, and must not end the job. */
static void warn_once(const char *what, const char *why)
{
    static atomic_bool warned;
    if (!atomic_exchange(&warned, true))
        HKI_LOG(WARN, BOOTSTRAP, 0, "hk_comm_admit admits nobody: %s%s", what, why);
}

static bool on_one_machine(const hk_comm *comm, const admit_call *a)
{
    const uint64_t here = comm->routes.peers[comm->routes.shape.rank]->machine;
    bool all = true;
    for (uint32_t r = 0; r < comm->routes.shape.ranks; r++)
        all &= comm->routes.peers[r]->machine == here;
    for (uint32_t i = 0; i < a->n; i++)
        all &= a->requests[i].machine == here && !hki_id_is_remote(&a->requests[i].address);
    return all;
}

static bool is_first_on_machine(const hki_routes *routes, uint32_t rank)
{
    uint32_t first = 0;
    while (routes->peers[first]->machine != routes->peers[rank]->machine)
        first++;
    return first == rank;
}

/* Lets this host's launcher find the job after all its ranks have died. */
static void write_hosts(const hk_comm *comm, const char *dir)
{
    const hki_routes *routes = &comm->routes;
    hki_join_hosts hosts = {0};
    for (uint32_t r = 0; r < routes->shape.ranks && hosts.n < HKI_COUNT(hosts.address); r++) {
        const hki_peer *peer = routes->peers[r];
        if (r == routes->shape.rank || !is_first_on_machine(routes, r)) continue;
        const uint32_t known = hki_peer_known_address(peer);
        memcpy(hosts.address[hosts.n++], peer->address[known ? known - 1 : 0], 16);
    }
    if (hosts.n) hki_join_hosts_write(dir, &hosts);
}

/* One rank of each machine looks for requests, since the folder need not be shared. */
static void prepare(hk_comm *comm, const char *dir)
{
    hki_lock_take(&comm->engine->lock);
    hki_expect_failures(comm->engine);
    hki_lock_give(&comm->engine->lock);
    comm->has_admitted = true;
    comm->lists_requests = is_first_on_machine(&comm->routes, comm->routes.shape.rank);
    if (dir && comm->lists_requests && hki_join_dir_check(dir, (char[160]){0}))
        write_hosts(comm, dir);
}

static void list_requests(admit_call *a, uint32_t most)
{
    char error[160];
    if (!hki_join_dir_check(a->dir, error)) return warn_once("", error);
    a->requests = hki_alloc(most * sizeof *a->requests);
    if (a->requests) a->n = hki_join_requests_list(a->dir, a->requests, most);
}

static bool write_offers(const hk_comm *comm, admit_call *a)
{
    const uint32_t members = comm->routes.shape.ranks;
    int r = hki_id_create_for(&a->id, on_one_machine(comm, a));
    if (r) warn_once("cannot listen on a port: ", strerror(-r));
    for (uint32_t i = 0; !r && i < a->n; i++) {
        const hki_join_offer offer = {members + i, members + a->n, a->id, 0};
        hki_id_add_back(&a->id, offer.rank, &a->requests[i].address);
        r = hki_join_offer_write(a->dir, &a->requests[i], offer);
        if (r) warn_once("cannot write to HOCKET_JOIN_DIR: ", strerror(-r));
    }
    return !r;
}

static void clean_up(admit_call *a)
{
    if (a->answers) hki_connect_back_end(hki_id_job(&a->id), 0, true);
    hki_id_close(&a->id);
    for (uint32_t i = 0; a->answers && i < a->n; i++)
        hki_join_offer_remove(a->dir, &a->requests[i]);
    hki_free(a->requests);
}

/* Without an id, all members fail at once. */
static hk_status grow(hk_comm *comm, admit_call *a, uint32_t ranks, hk_comm **out)
{
    const uint32_t rank = comm->routes.shape.rank, added = ranks - comm->routes.shape.ranks;
    const bool has_id = a->answers && write_offers(comm, a);
    for (uint32_t i = 0; has_id && i < a->n; i++)
        hki_join_request_remove(a->dir, &a->requests[i]);
    hk_config config = HK_CONFIG_INIT;
    hki_lock_take(&comm->engine->lock);
    const uint64_t rtt_us = hki_control_round_trip_us(comm->routes.remote);
    hki_lock_give(&comm->engine->lock);
    config.init_timeout_us = bootstrap_timeout_us(ranks, rtt_us, on_one_machine(comm, a));
    const hk_status status = hki_comm_grow(comm, ranks, has_id ? &a->id : NULL, rank, out, &config);
    if (hk_breaks(status)) return status;
    if (has_id && status) HKI_LOG(WARN, BOOTSTRAP, rank, "nobody joined: %s", hki_last_error(NULL));
    if (!rank && !status)
        HKI_LOG(WARN, BOOTSTRAP, 0, "continuing with %u ranks, of which %u joined", ranks, added);
    if (!status) prepare(*out, a->dir);
    return HK_OK;
}

hk_status hki_comm_admit(hk_comm *comm, uint32_t max_ranks, hk_comm **out)
{
    const uint32_t members = comm->routes.shape.ranks, rank = comm->routes.shape.rank;
    admit_call a = {.dir = hki_env_path("HOCKET_JOIN_DIR")};
    if (!comm->has_admitted) prepare(comm, a.dir);
    if (members >= max_ranks || !a.dir) return HK_OK;
    if (comm->lists_requests) list_requests(&a, max_ranks - members);
    /* The lowest rank that has found any answers its requests. */
    const uint32_t mine = a.n ? (members - rank) * HKI_MAX_MEMBERS + a.n : 0;
    uint32_t chosen = 0;
    hk_status status = hki_comm_collective(comm, HKI_ALL_REDUCE, &mine, &chosen, 1, HK_U32, HK_MAX);
    const uint32_t added = chosen % HKI_MAX_MEMBERS;
    a.answers = !status && mine && mine == chosen;
    if (status)
        hki_error(NULL, status, "%s", hki_last_error(comm));
    else if (added > max_ranks - members)
        status = hki_error(NULL, HK_INVALID,
                           "rank %u: hk_comm_admit: max_ranks is less than on rank %u: pass the "
                           "same on all ranks",
                           rank, members - chosen / HKI_MAX_MEMBERS);
    else if (added)
        status = grow(comm, &a, members + added, out);
    clean_up(&a);
    return status;
}
