/* SPDX-License-Identifier: Apache-2.0
 *
 * Status queries: `hocket why` and `hocket top` fetch the flight records of ranks on other hosts
 * from their control ports (docs/internals/protocol.md).
 *
 * Each rank of a multi-host job keeps a peer file beside its record, which only its user can read.
 * It has the addresses of the remote ranks, and a key that is good for nothing but queries.
 *
 * A hello with channel 2^32 - 1 asks for the rank's flight record, with at most as many calls as
 * its socket index says. Its pre-shared key is HMAC-SHA-256 of "hocket status query" under the
 * job key. The listener sends message 2 and the record at once, and closes the connection
 * without awaiting message 3. The reply is encrypted. If the job has no key, the segment token
 * alone admits the query, and the record is sent in the clear.
 *
 * A query whose uid is not 0 asks for a piece of a live trace instead. A uid above all earlier
 * ones starts that trace, so a replayed query starts none. */
#ifndef HKI_QUERY_H
#define HKI_QUERY_H

#include "diag/recorder.h"
#include "net/routes.h"
#include "secure/noise.h"

#define HKI_QUERY_ADDRESSES 4
#define HKI_PEER_FILE_MAGIC "hkpeers1"

typedef struct hki_peer_file_entry {
    hk_flight_peer peer;
    uint8_t address[HKI_QUERY_ADDRESSES][16];
    uint64_t port;
} hki_peer_file_entry;

/* The entries follow it. */
typedef struct hki_peer_file_header {
    char magic[8];
    uint64_t key_name; /* 0: the job has no key */
    uint8_t key[HKI_KEY];
} hki_peer_file_header;

/* ---- peer_file.c and query_server.c; the engine's lock is held */
/* Writes the peer file of a bootstrapped communicator. Returns NULL if it needs none, or on
 * failure. Close it before the job is freed. */
hki_flight_file *hki_query_publish(const hki_recorder *, const hki_routes *, const hki_job *);
/* Sends the reply, as far as the socket takes it without waiting. With keys, it is encrypted. The
 * numbers are those of hki_query. */
void hki_query_reply(hki_recorder *, int fd, uint32_t index, uint64_t trace_request,
                     const hki_noise_keys *);

/* ---- query_client.c */
/* Returns the number of entries in a peer file, or 0 if the bytes are none. */
size_t hki_peer_file_parse(const void *bytes, size_t len, hki_peer_file_header *);
void hki_peer_file_entry_at(const void *bytes, size_t i, hki_peer_file_entry *);

typedef struct hki_query {
    /* Without a request, the reply is the record, with at most `index` calls. With one, it is that
     * piece of the live trace. A new request begins the trace, and gets one byte. */
    uint32_t index;
    uint64_t trace_request;
    const uint64_t *tokens; /* of the peers to ask; NULL: all */
    size_t ntokens;
} hki_query;

typedef void hki_query_reply_fn(const hk_flight_peer *, const void *reply, size_t len, void *arg);
/* Asks the remote peers of the running process that writes a record; only its user can. A reply
 * is not parsed. If it is empty, the peer's state tells why: its host accepted the connection
 * (stopped), refused it (dead), or was silent.
 * Returns within the timeout: false if the job authenticates and this process has no libcrypto. */
bool hki_query_peers(const char *record_path, const hki_query *, uint64_t timeout_us,
                     hki_query_reply_fn *, void *arg);

#endif
