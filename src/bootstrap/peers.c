/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/peers.h"

#include "base/wire.h"
#include "bootstrap/stream.h"
#include "diag/log.h"
#include "os/os.h"
#include "os/topology.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* ---- The way to the others */

/* While ranks meet, this rank makes progress on its other communicators. A peer may have to finish
 * an operation with it first. */
static bool make_progress(void *arg)
{
    hki_engine *e = ((const hki_handshake *)arg)->engine;
    hki_lock_take(&e->lock);
    const bool busy = e->pollers && (e->ends || !hki_progress_relieved(e));
    if (busy) {
        hki_engine_pump(e);
        hki_engine_check(e, hki_now_us());
    }
    hki_lock_give(&e->lock);
    return busy;
}

static void record_missing(void *arg, uint32_t rank)
{
    hki_engine *e = ((const hki_handshake *)arg)->engine;
    hki_lock_take(&e->lock);
    e->recorder.record->header.missing_rank = rank;
    hki_recorder_update(&e->recorder, hki_now_ns());
    hki_lock_give(&e->lock);
}

void hki_peers_note(void *handshake, const char *listens, const char *dials, const char *error)
{
    hki_engine *e = ((const hki_handshake *)handshake)->engine;
    hki_lock_take(&e->lock);
    hki_recorder_note_bootstrap(&e->recorder, listens, dials, error);
    hki_lock_give(&e->lock);
}

static bool is_cancelled(void *arg)
{
    const hki_handshake *h = arg;
    return h->cancelled && h->cancelled(h->cancelled_arg);
}

static hki_idle idle_of(hki_handshake *h)
{
    return (hki_idle){make_progress, h, record_missing, is_cancelled, hki_peers_note};
}

static hk_status open_rendezvous(hki_handshake *h, hki_rendezvous_address *address, bool host,
                                 int listening[2], hki_security security,
                                 char text[HKI_RENDEZVOUS_TEXT])
{
    const hki_idle idle = idle_of(h);
    if (!(h->proof = hki_map_keys(sizeof *h->proof))) return hki_no_memory(text);
    const hk_status status = h->ranks > 1 ? hki_proof_read(h->proof, address, security, text)
                                          : HK_OK;
    if (status) return status;
    address->proof = h->proof;
    if (host) {
        if (listening[0] < 0 && listening[1] < 0 &&
            hki_rendezvous_acquire(address, idle, h->deadline_us, listening, text) < 0)
            return HK_BOOT;
        hki_peers_note(h, address->shown, NULL, "");
        h->rendezvous = hki_rendezvous_host(listening, address, h->ranks, h->rank, idle);
        return h->rendezvous ? HK_OK : hki_no_memory(text);
    }
    int error;
    h->rendezvous = hki_rendezvous_join(address, h->ranks, h->rank, idle, h->deadline_us, &error,
                                        text);
    if (!error) hki_peers_note(h, NULL, NULL, "");
    if (error == -ENOMEM) return hki_no_memory(text);
    return !error ? HK_OK : error == -ESRCH ? HK_PEER_LOST : HK_BOOT;
}

hk_status hki_peers_all_gather(hki_handshake *h, const void *mine, void *all, size_t bytes,
                               char text[HKI_RENDEZVOUS_TEXT])
{
    return hki_rendezvous_all_gather(h->rendezvous, mine, all, bytes, h->deadline_us, text);
}

/* ---- Round 1: hellos */

/* Adds what other ranks need to know about this process. */
static void fill_hello(const hki_handshake *h, const char *address, hki_handshake_hello *mine)
{
    const hki_engine *e = h->engine;
    mine->version = HK_VERSION;
    mine->wire = HKI_WIRE_VERSION;
#ifdef HOCKET_FAULTS
    const char *wire = hki_env("HOCKET_WIRE_VERSION");
    if (wire) mine->wire = (uint32_t)strtoul(wire, NULL, 10);
#endif
    mine->pid = (int32_t)getpid();
    const hki_quota quota = hki_cpu_quota();
    mine->quota_cpus = quota.cpus;
    mine->cgroup = quota.cgroup;
    hki_topology_locate(&mine->numa_node, &mine->l3);
    /* Others look at the lock to see whether this process lives. */
    mine->shares = e->segment->fd >= 0 && e->fd_listener >= 0 && !hki_life_lock(e->segment->fd);
    mine->host_key = hki_host_key();
    mine->machine = hki_machine_key();
    mine->job_rank = hki_launcher_rank();
    if (mine->job_rank == HK_STATUS_NO_RANK && e->recorder.has_job_rank)
        mine->job_rank = e->recorder.record->header.rank;
    mine->pids = hki_pid_namespace();
    mine->token = e->segment->token;
    mine->heads = hki_engine_heads(e);
    if (h->rank == 0) {
        hki_random(&mine->nonce, sizeof mine->nonce);
        hki_random(mine->key, sizeof mine->key);
    }
    hki_affinity(mine->mask);
    hki_hostname(mine->host);
    memcpy(mine->bell, e->bell_name, sizeof mine->bell);
    char own[HKI_ADDRESSES][64];
    for (int i = hki_own_addresses(own, HKI_ADDRESSES, address); i-- > 0;)
        hki_address_pack(own[i], mine->address[i]);
}

/* Decides how to reach the ranks on other machines. there: where the ranks have met. */
static void order_addresses(hki_handshake *h, const char *there)
{
    static const uint8_t unknown[16];
    hki_network own[128];
    const size_t n = hki_networks(own, HKI_COUNT(own));
    const uint64_t here = h->hellos[h->rank].machine,
                   host = h->hellos[hki_rendezvous_host_rank(h->rendezvous)].machine;
    uint8_t met[16];
    hki_address_pack(there, met);
    for (uint32_t r = 0; r < h->ranks; r++) {
        const uint64_t machine = h->hellos[r].machine;
        if (machine == here) continue;
        uint32_t local_rank = 0;
        for (uint32_t k = 0; k < r; k++)
            local_rank += h->hellos[k].machine == machine;
        hki_order_addresses(h->hellos[r].address, machine == host ? met : unknown, own, n,
                            local_rank);
    }
}

static void fill_peer(const hki_handshake_hello *h, hki_peer *p)
{
    memcpy(p->host, h->host, sizeof p->host);
    memcpy(p->bell, h->bell, sizeof p->bell);
    memcpy(p->address, h->address, sizeof p->address);
    p->pid = h->pid;
    p->job_rank = h->job_rank;
    p->host_key = h->host_key;
    p->machine = h->machine;
    p->token = h->token;
    p->numa_node = h->numa_node;
    p->l3 = h->l3;
}

/* The key of rank 0 is the job's. What remains of the others is wiped. */
static hk_status agree_on_job(hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    bool here = true;
    for (uint32_t r = 0; r < h->ranks; r++)
        here &= h->hellos[r].machine == h->hellos[0].machine;
    h->job = hki_job_new(h->hellos[0].key, here);
    for (uint32_t r = 0; r < h->ranks; r++)
        explicit_bzero(h->hellos[r].key, sizeof h->hellos[r].key);
    return h->job ? HK_OK : hki_no_memory(text);
}

static hk_status exchange_hellos(hki_handshake *h, hki_handshake_hello *mine,
                                 char text[HKI_RENDEZVOUS_TEXT])
{
    char here[64], there[64];
    hki_rendezvous_ends(h->rendezvous, here, there);
    fill_hello(h, here, mine);
    hk_status status = hki_peers_all_gather(h, mine, h->hellos, sizeof *mine, text);
    if (!status) status = hki_handshake_check_hellos(h->hellos, h->ranks, h->rank, mine, text);
    if (!status) status = hki_separate_clones(h, text);
    if (!status) status = agree_on_job(h, text);
    if (status) explicit_bzero(h->hellos, h->ranks * sizeof *mine);
    explicit_bzero(mine->key, sizeof mine->key);
    if (!status && !h->job->here) order_addresses(h, there);
    for (uint32_t r = 0; !status && r < h->ranks; r++) {
        fill_peer(&h->hellos[r], &h->peers[r]);
        h->peers[r].cpus = hki_handshake_cpus(h->hellos, h->ranks, r);
        h->peers[r].threads = hki_threads_for(h->hellos[r].threads, h->peers[r].cpus);
    }
    return status;
}

/* ---- Round 3: who reaches whom, and how */

static void unknown_interface(const char *filter, char error[160])
{
    hki_interface there[16];
    const size_t found = hki_interfaces(there, HKI_COUNT(there));
    int n = snprintf(error, 160,
                     "no network interface that is up passes HOCKET_SOCKET_IFNAME=%.30s", filter);
    for (size_t i = 0; i < found && n < 140; i++)
        n += snprintf(error + n, 160 - (size_t)n, "%s%s", i ? ", " : ": there are ", there[i].name);
}

/* Returns whether this rank has an address at which all others can reach it. Loopback works only on
 * its own machine. */
static bool reachable(const hki_handshake *h, char error[160])
{
    const hki_handshake_hello *me = &h->hellos[h->rank];
    const char *filter = hki_env("HOCKET_SOCKET_IFNAME");
    bool alone = true, loopback = true, some = false;
    char address[64];
    for (uint32_t r = 0; r < h->ranks; r++)
        alone &= h->hellos[r].machine == me->machine;
    for (int i = 0; i < HKI_ADDRESSES; i++) {
        hki_address_unpack(me->address[i], address);
        some |= *address != 0;
        loopback &= !*address || hki_address_is_loopback(address);
    }
    if (some && (alone || !loopback)) return true;
    if (filter)
        unknown_interface(filter, error);
    else
        snprintf(error, 160, "no network interface%s is up",
                 some ? " but loopback" : ", not even loopback,");
    return false;
}

static void open_port(hki_handshake *h, hki_handshake_outcome *mine)
{
    char error[160] = "";
    hki_lock_take(&h->engine->lock);
    hki_network_ends ends;
    if (reachable(h, error) && hki_engine_open_network(h->engine, h->hellos[h->rank].transport,
                                                       h->rank, h->job->here, &ends, error)) {
        hki_engine_know_job(ends.control, h->job);
        hki_put16(mine->port, ends.control->port);
        h->transport_end = ends.data;
    } else {
        mine->ok = 0;
        snprintf(mine->error, sizeof mine->error, "%.*s", (int)sizeof mine->error - 1, error);
    }
    hki_lock_give(&h->engine->lock);
}

/* Lets the transport select a network that all ranks have, and gathers their outcomes. */
static hk_status select_network(hki_handshake *h, hki_handshake_outcome *mine,
                                hki_handshake_outcome *all, char text[HKI_RENDEZVOUS_TEXT])
{
    hki_end *end = h->transport_end;
    uint8_t offer[HKI_OFFER_BYTES], *offers = hki_alloc_unset(h->ranks * sizeof offer);
    if (!offers) return hki_no_memory(text);
    char error[160] = "";
    uint32_t local_rank = 0;
    for (uint32_t r = 0; r < h->rank; r++)
        local_rank += h->hellos[r].machine == h->hellos[h->rank].machine;
    hki_lock_take(&h->engine->lock);
    end->ops->offer(end, offer);
    hki_lock_give(&h->engine->lock);
    const hk_status status = hki_peers_all_gather(h, offer, offers, sizeof offer, text);
    hki_lock_take(&h->engine->lock);
    mine->ok = !status && end->ops->select(end, offers, h->ranks, local_rank, error);
    hki_lock_give(&h->engine->lock);
    hki_free(offers);
    snprintf(mine->error, sizeof mine->error, "%.*s", (int)sizeof mine->error - 1, error);
    return status ? status : hki_peers_all_gather(h, mine, all, sizeof *mine, text);
}

static void unmap_peer(hki_handshake *h, hki_peer *peer)
{
    if (!peer->view) return;
    hki_lock_take(&h->engine->lock);
    hki_engine_unview(h->engine, peer->view);
    peer->view = NULL;
    hki_lock_give(&h->engine->lock);
}

/* Checks that the job may use a transport between hosts. All ranks get the same result. */
static hk_status check_network(const hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    const uint32_t wanted = h->hellos[h->rank].transport;
    if (!hki_transport_allowed(HKI_BETWEEN_HOSTS, wanted)) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "transport is %s, but some ranks cannot share memory: they are on other hosts, "
                 "or the kernel refuses memory files",
                 hki_transport_name(wanted));
        return HK_UNSUPPORTED;
    }
    const uint32_t security = h->hellos[0].security;
    if (security == HKI_SECURITY_OFF || (security == HKI_DEFAULT && h->job->here)) return HK_OK;
    for (uint32_t r = 0; r < h->ranks; r++)
        if (!(h->hellos[r].ciphers & 1u << HKI_CHACHA)) {
            snprintf(text, HKI_RENDEZVOUS_TEXT, "rank %u (host %.60s) %s", r, h->hellos[r].host,
                     hki_crypto_problem(h->hellos[r].ciphers & HKI_CIPHERS_REFUSED));
            return HK_UNSUPPORTED;
        }
    return HK_OK;
}

static uint8_t own_ciphers(void)
{
    return hki_crypto_refuses() ? HKI_CIPHERS_REFUSED : (uint8_t)hki_crypto_load();
}

/* Ranks that have met at a local socket load libcrypto only if they need a network. */
static hk_status exchange_ciphers(hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    uint8_t mine = own_ciphers(), *all = hki_alloc(h->ranks);
    const hk_status status = all ? hki_peers_all_gather(h, &mine, all, 1, text)
                                 : hki_no_memory(text);
    for (uint32_t r = 0; !status && r < h->ranks; r++)
        h->hellos[r].ciphers = all[r];
    hki_free(all);
    return status;
}

/* Takes the fastest cipher of all ranks. By default, a job on one host only authenticates. */
static hk_status secure_job(hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    hk_status status = h->hellos[0].ciphers == HKI_CIPHERS_UNKNOWN ? exchange_ciphers(h, text)
                                                                   : HK_OK;
    if (status || (status = check_network(h, text))) return status;
    uint32_t common = hki_crypto_load();
    bool one_host = h->job->here;
    for (uint32_t r = 0; r < h->ranks; r++) {
        common &= h->hellos[r].ciphers;
        one_host &= h->hellos[r].host_key == h->hellos[0].host_key;
    }
    if (!common) return HK_OK;
    const uint32_t security = h->hellos[0].security;
    const bool encrypts = security == HKI_PRIVATE || (security == HKI_DEFAULT && !one_host);
    hki_job_secure(h->job, encrypts ? (hki_cipher)__builtin_ctz(common) : HKI_NO_CIPHER);
    return HK_OK;
}

/* Returns whether the hellos already show that some ranks cannot share memory. */
static bool needs_network(const hki_handshake *h)
{
    const bool shares = hki_handshake_shares_memory(h->hellos, h->ranks);
    for (uint32_t r = 1; r < h->ranks; r++)
        if (!shares || h->hellos[r].host_key != h->hellos[0].host_key) return true;
    return false;
}

static hk_status exchange_outcomes(hki_handshake *h, hki_handshake_outcome *mine,
                                   hki_handshake_outcome *all, char text[HKI_RENDEZVOUS_TEXT])
{
    const uint32_t wanted = h->hellos[h->rank].transport;
    const bool has_port = needs_network(h);
    hk_status status = has_port ? secure_job(h, text) : HK_OK;
    if (status) return status;
    if (has_port) open_port(h, mine);
    if ((status = hki_peers_all_gather(h, mine, all, sizeof *mine, text))) return status;
    const bool apart = hki_handshake_group(h->hellos, all, h->ranks, h->peers);
    hki_share_views(h);
    for (uint32_t r = 0; r < h->ranks; r++) {
        if (h->peers[r].group != h->peers[h->rank].group) {
            unmap_peer(h, &h->peers[r]);
        } else if (!h->peers[r].view) {
            if (r == h->rank) return hki_no_memory(text);
            snprintf(text, HKI_RENDEZVOUS_TEXT, "the first rank of this process has failed");
            return HK_BOOT;
        }
    }
    if (!apart) return HK_OK;
    if (!has_port && (status = secure_job(h, text))) return status;
    const char *network = hki_transport_of(HKI_BETWEEN_HOSTS, wanted)->title;
    if (!mine->shares)
        HKI_LOG(INFO, SHM, h->rank, "the ranks of this host cannot share memory, so they use %s",
                network);
    if (!has_port) {
        open_port(h, mine);
        status = hki_peers_all_gather(h, mine, all, sizeof *mine, text);
    }
    if (!status) status = hki_handshake_ports(all, h->ranks, network, h->peers, text);
    if (status || !h->transport_end || !h->transport_end->ops->offer) return status;
    status = select_network(h, mine, all, text);
    return status ? status : hki_handshake_ports(all, h->ranks, network, h->peers, text);
}

static hk_status refuse_user(const hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    snprintf(text, HKI_RENDEZVOUS_TEXT,
             "rank %u runs on this host as another user: start all ranks as one user",
             hki_handshake_leader(h->hellos, h->rank));
    return HK_BOOT;
}

/* ---- All together */

hk_status hki_peers_meet(hki_handshake *h, hki_rendezvous_address *address, bool host,
                         int listening[2], hki_handshake_hello *mine,
                         char text[HKI_RENDEZVOUS_TEXT])
{
    HKI_ASSERT(h->rank < h->ranks && !h->rendezvous && !h->hellos && !h->peers);
    hk_status status = open_rendezvous(h, address, host, listening, (hki_security)mine->security,
                                       text);
    if (status) return status;
    mine->ciphers = address->port && h->ranks > 1 ? own_ciphers() : HKI_CIPHERS_UNKNOWN;
    h->hellos = hki_alloc_unset(h->ranks * sizeof *h->hellos);
    h->peers = hki_alloc(h->ranks * sizeof *h->peers);
    h->descriptors = hki_alloc(2 * h->ranks * sizeof *h->descriptors);
    hki_handshake_outcome outcome = {.ok = 1}, *all = hki_alloc_unset(h->ranks * sizeof *all);
    status = h->hellos && h->peers && h->descriptors && all ? exchange_hellos(h, mine, text)
                                                            : hki_no_memory(text);
    if (!status) {
        hki_put32(outcome.round_trip_us, hki_rendezvous_round_trip_us(h->rendezvous));
        hki_put32(outcome.flags, h->flags);
        outcome.shares = hki_share_memory(h);
        status = h->is_other_user ? refuse_user(h, text)
                                  : exchange_outcomes(h, &outcome, all, text);
    }
    hki_free(all);
    return status;
}

void hki_peers_free(hki_handshake *h)
{
    for (uint32_t r = 0; h->peers && r < h->ranks; r++)
        unmap_peer(h, &h->peers[r]);
    if (h->job) {
        hki_lock_take(&h->engine->lock);
        hki_engine_forget_job(h->engine, h->job);
        hki_lock_give(&h->engine->lock);
    }
    hki_free(h->peers);
    hki_free(h->hellos);
    hki_free(h->descriptors);
    if (h->rendezvous) hki_rendezvous_close(h->rendezvous);
    hki_unmap_keys(h->proof, sizeof *h->proof);
}
