/* SPDX-License-Identifier: Apache-2.0
 * A rank's side of status queries. */
#include "net/control/query.h"

#include "os/os.h"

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
