/* SPDX-License-Identifier: Apache-2.0
 *
 * Reads and writes the bytes on a TCP lane, with pure functions that accept any input.
 * docs/internals/protocol.md is the standard.
 *
 * A connection begins with a hello from the side that has connected, and a welcome from the other
 * side. Then frames follow: a head of 64 bytes and `bytes` of payload. Every head ends in a CRC32C
 * of its other bytes. */
#ifndef HKI_FRAME_H
#define HKI_FRAME_H

#include "net/net.h"

#include <hocket/unstable/flight_path.h>

#define HKI_FRAME_HEAD 64
#define HKI_HELLO 64
/* hki_hello.channel of a status query; `index` and `uid` are the numbers of hki_query. */
#define HKI_QUERY_CHANNEL UINT32_MAX
/* That of a reverse connection (tcp_reverse.h); `uid` is the token of the process that dials. */
#define HKI_REVERSE_CHANNEL (UINT32_MAX - 1)

typedef enum hki_frame_kind {
    HKI_FRAME_DATA = 1,
    HKI_FRAME_CALL,
    HKI_FRAME_FAIL,
    HKI_FRAME_GOODBYE,
    HKI_FRAME_WAIT,
    HKI_FRAME_ALIVE,
    HKI_FRAME_SETUP,
    HKI_FRAME_PATH,
    HKI_FRAME_CONNECT_BACK,
    HKI_FRAME_PROCESS,
    HKI_FRAME_RESET,
    HKI_FRAME_GROUP,
    HKI_FRAME_CREDIT,
    HKI_FRAME_SHARED /* only on the wire: a DATA frame that `is_shared` */
} hki_frame_kind;

enum { HKI_ALIVE_REPLY, HKI_ALIVE_REQUEST, HKI_ALIVE_DEFERRED };            /* its `extra` */
enum {
    HKI_PROCESS_IS_ALIVE,
    HKI_PROCESS_HAS_ENDED,
    HKI_PROCESS_HAS_LEFT,
    HKI_PROCESS_HAS_REQUEST,
    HKI_PROCESS_HAS_LOST_LINK,
    HKI_PROCESS_REPLACES_LINK
};                                                                    /* its `extra` */
enum { HKI_RESET_BY_LISTENER, HKI_RESET_BY_DIALER, HKI_RESET_FINAL }; /* its `extra` */

enum { HKI_FRAGMENT_MORE = 1, HKI_FRAGMENT_LAST };

typedef struct hki_frame {
    uint8_t kind;
    uint8_t fragment;          /* DATA: which part of a striped message it is; 0: a whole message */
    bool compressed;           /* DATA: the whole message is, by kern/lossless.h */
    bool is_shared;            /* DATA: it takes the shared link (tcp_shared.h), and then has: */
    uint8_t channel, released; /* its own, and its sender's count of released messages */
    uint32_t bytes;            /* of payload: DATA any, else hki_frame_payload_bytes */
    uint64_t seq, fingerprint; /* DATA: of the operation it belongs to; CALL: of the operation
                                  entered; ALIVE: the last operation that the sender has finished */
    uint8_t signature[32]; /* that operation, for reports */
    uint32_t extra; /* DATA: number of the message in its lane; WAIT: the rank that the sender waits
                       for; CALL, ALIVE: 1 asks for an answer; else 0 */
} hki_frame;

/* Whom the frames on a control link concern. Zeros: the whole job. */
typedef struct hki_group_address {
    uint64_t uid;
    uint32_t from, to;
} hki_group_address;

/* It is sent as it is. hki_hello_pack sets `magic`, `version` and `crc`. */
typedef struct __attribute__((packed)) hki_hello {
    uint32_t magic;
    uint16_t version;
    uint16_t welcome;    /* 0: hello; 1: welcome; 2: you are wrong here; 3: wait, the
                            communicator does not exist here yet */
    uint64_t uid, token; /* communicator; the process that is meant */
    uint32_t from, to, channel,
        index;        /* index: of the sockets that the dialler's large messages go on */
    uint16_t waiting; /* hello: messages that wait for this connection */
    uint16_t serial;  /* hello: counts the link's sockets */
    uint64_t key; /* hello: names the key that the dialler proves to know; 0: it proves nothing */
    uint32_t sent, received; /* hello: messages on the link's earlier sockets (tcp_reopen.h) */
    uint32_t crc;
} hki_hello;
_Static_assert(sizeof(hki_hello) == HKI_HELLO, "see protocol.md");

/* Returns the length of a control frame's payload. */
static inline uint32_t hki_frame_payload_bytes(uint8_t kind)
{
    if (kind == HKI_FRAME_FAIL) return sizeof(hki_failure_report);
    if (kind == HKI_FRAME_PATH) return sizeof(hk_flight_path);
    return kind == HKI_FRAME_SETUP ? HKI_SETUP_BYTES : 0;
}

void hki_frame_pack(const hki_frame *, uint8_t out[HKI_FRAME_HEAD]);
/* false: these bytes are no frame head. max_bytes: the largest payload allowed. */
bool hki_frame_parse(const uint8_t in[HKI_FRAME_HEAD], size_t max_bytes, hki_frame *);
void hki_hello_pack(const hki_hello *, uint8_t out[HKI_HELLO]);
bool hki_hello_parse(const uint8_t in[HKI_HELLO], hki_hello *);
/* CRC32C (Castagnoli, RFC 3720 appendix B.4). */
uint32_t hki_crc32c(const void *, size_t);

#endif
