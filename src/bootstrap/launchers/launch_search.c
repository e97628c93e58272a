/* SPDX-License-Identifier: Apache-2.0
 *
 * Finds rank 0 among the nodes of a Slurm step. mpirun can place it on any of them, and no variable
 * tells which. */
#include "bootstrap/launchers/launch_slurm.h"
#include "bootstrap/stream.h"
#include "diag/log.h"
#include "os/os.h"

#include <poll.h>
#include <stdio.h>

enum { PROBE_US = 500000, FIRST_PROBE_US = 2000000, MAX_PAUSE_MS = 50, NODES_PER_ROUND = 4 };

/* Points `address` at a node of the step. Returns false after the last one. */
static bool resolve_node(hki_rendezvous_address *address, uint32_t node)
{
    if (!hki_slurm_step_node(node, address->host, sizeof address->host)) return false;
    address->ips = hki_resolve(address->host, address->ip, HKI_RENDEZVOUS_IPS);
    address->here = false;
    for (int i = 0; i < address->ips; i++)
        address->here |= hki_address_is_local(address->ip[i]);
    return true;
}

bool hki_slurm_nodes_resolve(void)
{
    hki_rendezvous_address address;
    /* Two, because a node may know only its own name. */
    for (uint32_t node = 0; node < 2 && resolve_node(&address, node); node++)
        if (address.ips <= 0) return false;
    return true;
}

/* Returns 0 if the root of this job listens there. */
static int probe(const hki_rendezvous_address *address, uint32_t rank, uint64_t limit_us)
{
    hki_stream stream = {.fd = -1};
    const int r = hki_rendezvous_reconnect(address, rank, (hki_idle){0}, hki_now_us() + limit_us,
                                           &stream);
    hki_stream_close(&stream);
    return r;
}

/* A root that refuses counts too, so that bootstrap can report why. A proxy that accepts does not.
 */
static bool has_root(const hki_rendezvous_address *address, uint32_t rank)
{
    const int r = probe(address, rank, FIRST_PROBE_US);
    return !r || r == -EKEYREJECTED || r == -EPROTO || r == -EBUSY;
}

static uint32_t own_node(void)
{
    hki_rendezvous_address address;
    for (uint32_t node = 0; resolve_node(&address, node); node++)
        if (address.here) return node;
    return 0;
}

bool hki_slurm_find_root(const hki_launch *l, hki_proof *proof, uint64_t deadline_us,
                         uint32_t *node, char text[HKI_RENDEZVOUS_TEXT])
{
    *node = l->root ? own_node() : 0;
    if (l->root) return true;
    hki_rendezvous_address first = l->address, other = l->address;
    first.proof = other.proof = proof;
    resolve_node(&first, 0);
    snprintf(text, HKI_RENDEZVOUS_TEXT,
             "no answer from %.80s or another node of the Slurm job: check that rank 0 has "
             "started. Behind a firewall, set HOCKET_PORT_RANGE",
             first.shown);
    uint64_t warn_us = hki_now_us() + HKI_RENDEZVOUS_TELL_US;
    for (int pause_ms = 1; !has_root(&first, l->rank);
         pause_ms = (int)hki_min(2 * pause_ms, MAX_PAUSE_MS)) {
        for (int i = 0; pause_ms == MAX_PAUSE_MS && i < NODES_PER_ROUND; i++) {
            if (!resolve_node(&other, ++*node)) {
                *node = 0;
                break;
            }
            if (!probe(&other, l->rank, PROBE_US)) return true;
        }
        if (hki_now_us() >= deadline_us) return false;
        if (hki_now_us() >= warn_us) {
            HKI_LOG(WARN, BOOTSTRAP, l->rank, "still trying: %s", text);
            warn_us = UINT64_MAX;
        }
        poll(NULL, 0, pause_ms);
    }
    *node = 0;
    return true;
}
