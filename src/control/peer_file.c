/* SPDX-License-Identifier: Apache-2.0
 * Writes the peer file, from which tools learn where to send status queries. */
#include "control/query.h"

#include "base/wire.h"
#include "control/remote.h"
#include "os/os.h"

#include <inttypes.h>

static void describe_peer(const hki_peer *peer, hki_peer_file_entry *entry)
{
    entry->peer = (hk_flight_peer){peer->token, peer->bootstrap_rank, peer->pid, 0, ""};
    hki_put_text((uint8_t *)entry->peer.host, peer->host, sizeof entry->peer.host);
    entry->port = peer->port;
    for (size_t i = 0, n = 0; i < HKI_ADDRESSES && n < HKI_QUERY_ADDRESSES; i++) {
        char address[64];
        hki_address_unpack(peer->address[i], address);
        if (*address && !hki_address_is_loopback(address))
            memcpy(entry->address[n++], peer->address[i], sizeof *entry->address);
    }
}

hki_flight_file *hki_query_publish(const hki_recorder *recorder, const hki_routes *routes,
                                   const hki_job *job)
{
    if (!recorder->file || !routes->remote || !job || job->here) return NULL;
    const uint64_t machine = routes->peers[routes->shape.rank]->machine;
    size_t n = 0;
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        n += routes->peers[r]->machine != machine;
    char name[64];
    snprintf(name, sizeof name, "%016" PRIx64 "-%08" PRIx32 HKI_FLIGHT_PEERS,
             recorder->record->header.token, (uint32_t)(routes->shape.uid >> 32));
    const size_t bytes = sizeof(hki_peer_file_header) + n * sizeof(hki_peer_file_entry);
    hki_flight_file *file = hki_flight_file_create(name, bytes, NULL, &(bool){false});
    if (!file) return NULL;
    hki_peer_file_header *header = file->at;
    hki_peer_file_entry *entry = (hki_peer_file_entry *)(header + 1);
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        if (routes->peers[r]->machine != machine) describe_peer(routes->peers[r], entry++);
    hki_remote_job *links = hki_remote_of(routes->remote)->job;
    links->peer_file = file;
    for (uint32_t r = 0; r < routes->shape.ranks; r++)
        if (links->tcp.processes[r].is_hidden) hki_query_hide(links, r);
    header->key_name = job->name;
    memcpy(header->key, job->query_key, sizeof header->key);
    __atomic_signal_fence(__ATOMIC_RELEASE);
    memcpy(header->magic, HKI_PEER_FILE_MAGIC, sizeof header->magic);
    return file;
}

void hki_query_hide(hki_remote_job *job, uint32_t process)
{
    job->tcp.processes[process].is_hidden |= !job->tcp.processes[process].refusals_are_final;
    if (!job->peer_file || !job->tcp.processes[process].is_hidden) return;
    uint8_t *begin = job->peer_file->at;
    hki_peer_file_entry *entry = (hki_peer_file_entry *)(begin + sizeof(hki_peer_file_header));
    for (; (uint8_t *)(entry + 1) <= begin + job->peer_file->bytes; entry++)
        if (entry->peer.token == job->peer[process].token)
            memset(entry->address, 0, sizeof entry->address);
}
