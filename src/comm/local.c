/* SPDX-License-Identifier: Apache-2.0
 * Creates communicators whose ranks are threads. Each rank has its own engine, and the engines see
 * each other's memory directly. */
#include "comm/lifecycle.h"

#include "bootstrap/handshake.h"
#include "os/os.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

static bool introduce(hki_peer *p, hki_engine *e, const hki_engine *other, uint32_t rank,
                      bool apart)
{
    memset(p, 0, sizeof *p);
    hki_hostname(p->host);
    p->pid = (int32_t)getpid();
    p->host_key = 1;
    p->numa_node = p->l3 = HKI_LOCALITY_UNKNOWN; /* its thread may not exist yet */
    p->token = other->segment->token;
    memcpy(p->bell, other->bell_name, sizeof p->bell);
    if (apart) {
        hki_address_pack("127.0.0.1", p->address[0]);
        for (const hki_end *end = other->ends; end; end = end->next)
            if (end->ops == &hki_control_plane) p->port = end->port;
        p->group = rank; /* each a group of its own */
    }
    p->view = hki_engine_view_own(e, other->segment, other->bell_name);
    return p->view != NULL;
}

static hk_status make_one(hk_comm **comm, hki_engine **engines, uint32_t n, uint32_t rank,
                          const hki_settings *s, uint64_t uid, char error[160])
{
    hki_engine *e = engines[rank];
    hki_peers *block = hki_alloc(sizeof *block);
    if (!block) return hki_no_memory(error);
    hki_peer *peer = hki_alloc(n * sizeof *peer);
    *block =
        (hki_peers){.users = 1, .n = peer ? n : 0, .peer = peer, .oversubscribed = n > hki_cpus()};
    const bool apart = !hki_transport_allowed(HKI_WITHIN_HOST, s->transport);
    bool ok = peer != NULL;
    const hki_threads threads = hki_threads_for(s->threads, hki_cpus() / n);
    for (uint32_t r = 0; ok && r < n; r++) {
        ok = introduce(&peer[r], e, engines[r], r, apart);
        peer[r].threads = threads;
    }
    hk_status status = HK_NO_MEMORY;
    const hki_members all = {.block = block, .ranks = n, .rank = rank, .uid = uid};
    if (ok)
        status = hki_comm_create(comm, e, s, &all, error);
    else
        snprintf(error, 160, "out of memory for %u ranks", n);
    hki_lock_take(&e->lock);
    hki_peer_block_put(e, block);
    hki_lock_give(&e->lock);
    return status;
}

hk_status hki_comm_create_local(hk_comm **comms, uint32_t n, const hk_config *config)
{
    char error[160];
    hki_settings s;
    hk_status status = hki_settings_read(&s, config, error);
    if (status) return hki_error(NULL, status, "%s", error);
    hki_engine **engines = hki_alloc(n * sizeof(hki_engine *));
    if (!engines || !hki_engine_thread_group(engines, n, error)) {
        hki_free(engines);
        return hki_error(NULL, HK_NO_MEMORY, "%s", engines ? error : "out of memory");
    }
    uint64_t uid;
    hki_random(&uid, sizeof uid);
    const bool apart = !hki_transport_allowed(HKI_WITHIN_HOST, s.transport);
    for (uint32_t r = 0; apart && r < n && !status; r++)
        if (!hki_engine_open_network(engines[r], s.transport, r, true, &(hki_network_ends){0},
                                     error))
            status = hki_error(NULL, HK_SYSTEM, "rank %u cannot use %s: %s", r,
                               hki_transport_of(HKI_BETWEEN_HOSTS, s.transport)->title, error);
    for (uint32_t r = 0; r < n && !status; r++)
        if ((status = make_one(&comms[r], engines, n, r, &s, uid, error)))
            hki_error(NULL, status, "rank %u: %s", r, error);
    for (uint32_t r = 0; status && r < n && comms[r]; r++) {
        hki_lock_take(&engines[r]->lock);
        hki_poller_remove(engines[r], &comms[r]->poller);
        hki_comm_free(comms[r]);
        hki_lock_give(&engines[r]->lock);
        hki_engine_put(engines[r]); /* the communicator's reference */
        comms[r] = NULL;
    }
    for (uint32_t r = 0; r < n; r++)
        hki_engine_put(engines[r]);
    hki_free(engines);
    return status;
}
