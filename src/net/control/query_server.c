/* SPDX-License-Identifier: Apache-2.0
 * A rank's side of status queries. */
#include "net/control/query.h"

#include "base/wire.h"
#include "net/control/remote.h"
#include "net/tcp/tcp_reverse.h"
#include "os/os.h"

#include <inttypes.h>

static void describe_peer(const hki_tcp *t, const hki_peer *peer, hki_peer_file_entry *entry)
{
    entry->peer = (hk_flight_peer){peer->token, peer->bootstrap_rank, peer->pid, 0, ""};
    hki_put_text((uint8_t *)entry->peer.host, peer->host, sizeof entry->peer.host);
    entry->port = peer->port;
    if (hki_reverse_is_offered(t, peer->token)) return; /* it would look unreachable or dead */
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
        if (routes->peers[r]->machine != machine)
            describe_peer(hki_remote_of(routes->remote)->tcp.tcp, routes->peers[r], entry++);
    header->key_name = job->name;
    memcpy(header->key, job->query_key, sizeof header->key);
    __atomic_signal_fence(__ATOMIC_RELEASE);
    memcpy(header->magic, HKI_PEER_FILE_MAGIC, sizeof header->magic);
    return file;
}

typedef struct query_reply {
    int fd;
    const hki_sodium *sodium;
    const hki_noise_keys *keys;
    bool failed;
    uint64_t pieces;
    size_t used;
    uint8_t piece[HKI_QUERY_PIECE + HKI_TAG];
} query_reply;

static void send_piece(query_reply *reply)
{
    size_t n = reply->used;
    reply->used = 0;
    if (!n || reply->failed) return;
    if (reply->sodium) {
        uint8_t nonce[16];
        hki_noise_count(reply->pieces++, nonce);
        reply->failed = reply->sodium->chacha.seal(reply->piece, reply->piece + n, NULL,
                                                   reply->piece, n, NULL, 0, NULL, nonce,
                                                   reply->keys->out) != 0;
        n += HKI_TAG;
    }
    reply->failed = reply->failed || hki_sock_write(reply->fd, reply->piece, n) != (ssize_t)n;
}

static void append(void *arg, const void *bytes, size_t n)
{
    query_reply *reply = arg;
    for (size_t done = 0; done < n;) {
        const size_t part = hki_min(n - done, HKI_QUERY_PIECE - reply->used);
        memcpy(reply->piece + reply->used, (const uint8_t *)bytes + done, part);
        reply->used += part;
        done += part;
        if (reply->used == HKI_QUERY_PIECE) send_piece(reply);
    }
}

void hki_query_reply(hki_recorder *recorder, int fd, uint32_t calls, const hki_sodium *sodium,
                     const hki_noise_keys *keys)
{
    if (!recorder || !hki_flight_folder(0)) return;
    query_reply reply = {.fd = fd, .sodium = sodium, .keys = keys};
    hki_sock_send_buffer(fd, 2 * sizeof(hki_flight_record));
    hki_recorder_export(recorder, calls, append, &reply);
    send_piece(&reply);
}
