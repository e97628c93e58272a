/* SPDX-License-Identifier: Apache-2.0
 * A rank's side of status queries. */
#include "control/query.h"

#include "net/tcp/tcp_seal.h"
#include "os/os.h"

typedef struct query_reply {
    int fd;
    hki_seal *seal; /* NULL: the job has no key */
    bool failed;
    size_t used;
    uint8_t piece[HKI_SMALL_RECORD];
} query_reply;

static void send_piece(query_reply *reply)
{
    const size_t n = reply->used;
    reply->used = 0;
    if (!n || reply->failed) return;
    const ssize_t sent = reply->seal
                             ? hki_seal_write2(reply->seal, reply->fd, reply->piece, n, NULL, 0)
                             : hki_sock_write(reply->fd, reply->piece, n);
    reply->failed = sent != (ssize_t)n;
}

static void append(void *arg, const void *bytes, size_t n)
{
    query_reply *reply = arg;
    for (size_t done = 0; done < n;) {
        const size_t part = hki_min(n - done, HKI_SMALL_RECORD - reply->used);
        memcpy(reply->piece + reply->used, (const uint8_t *)bytes + done, part);
        reply->used += part;
        done += part;
        if (reply->used == HKI_SMALL_RECORD) send_piece(reply);
    }
}

static void reply_with_trace(hki_recorder *r, uint32_t piece, uint64_t request, query_reply *reply)
{
    if (request > hki_recorder_trace_request(r))
        HKI_STATUS_SET(&r->record->context.log, trace_request, request);
    if (!r->live.file || request != r->live.request) return append(reply, "", 1);
    const uint64_t at = (uint64_t)piece * HKI_LIVE_PIECE_BYTES;
    hki_live_trace_read(&r->live, at, HKI_LIVE_PIECE_BYTES, append, reply);
}

void hki_query_reply(hki_recorder *recorder, int fd, uint32_t index, uint64_t trace_request,
                     const hki_noise_keys *keys)
{
    if (!recorder || !hki_flight_folder(0)) return;
    query_reply reply = {.fd = fd, .seal = keys ? hki_seal_new_small(keys) : NULL};
    if (keys && !reply.seal) return;
    hki_sock_send_buffer(fd, 2 * sizeof(hki_flight_record));
    if (trace_request)
        reply_with_trace(recorder, index, trace_request, &reply);
    else
        hki_recorder_export(recorder, index, append, &reply);
    send_piece(&reply);
    hki_seal_free(reply.seal);
}
