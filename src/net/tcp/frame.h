/* SPDX-License-Identifier: Apache-2.0
 *
 * Reads and writes the bytes on a TCP lane, with pure functions that accept any input.
 * docs/internals/protocol.md has the conventions of all formats.
 *
 * A connection begins with a hello from the side that has connected, and a welcome from the other
 * side. Then frames follow: a head of 64 bytes and `bytes` of payload. Every head ends in a CRC32C
 * of its other bytes.
 *
 * A hello has the magic "hklo", and a socket index of 0 to 31. It is the prologue of the Noise
 * handshake. Its `key` is the start of the job key's SHA-256, with bit 0 set. If a rank lacks
 * libcrypto, that is 0 and the hello is sent alone.
 *
 * The head of a frame, by offset and size of each field:
 *
 *   0    2  Magic "hk"
 *   2    1  Wire version, kind (low 5 bits), compressed (bit 5) and fragment (high 2)
 *   4    4  Payload length
 *   8    8  The operation's sequence number and fingerprint
 *  24   32  Its signature
 *  56    4  Extra
 *  60    4  CRC32C of bytes 0-59
 *
 * The kinds are:
 * - 1 DATA. One message, up to a slot long. Extra: its number in the FIFO, from 1. Bit 40 of the
 *   sequence number says that one of the sender's calls has moved to channel 2. The higher bits
 *   are then the low ones of the last such call's number.
 * - 2 CALL. The sender entered this operation. Extra: 1 requests the receiver's calls once it
 *   enters too.
 * - 3 FAIL. The payload is a failure report. A rank that reports its own exit puts 116 bytes of
 *   text at offset 12.
 * - 4 GOODBYE. The communicator was destroyed. Extra: 1 announces process exit, with the exit
 *   code as sequence number. Fingerprint: 1 if the sender has neither shrunk nor grown it, so
 *   that it counts toward no quorum; 2 if, moreover, an error has made it leave.
 * - 5 WAIT. The sender is blocked. Sent every 200 ms and on change; with more than 8 ranks, only
 *   to peers that requested a heartbeat in the last second. Extra: the rank it ultimately waits
 *   for.
 * - 6 ALIVE. Heartbeat. A reply gives the last operation entered and, as fingerprint, the last
 *   completed. Extra: 1 request, 0 reply, 2 the communicator does not exist yet.
 * - 7 SETUP. The payload is a setup message of the transport. Sent by the side that dialed, once
 *   the peer has the communicator.
 * - 8 PATH. A faulty path (192), sent and passed on every 250 ms. During a stall, an empty CALL
 *   tests the path.
 * - 9 CONNECT_BACK. The process in the sequence number should connect back to that in extra.
 * - 10 PROCESS. The hub's reply to it. Extra: 0 that process lives, 1 has ended, 2 has left.
 *   With 3, that process itself replies to the one in the fingerprint. With 4, it has lost the
 *   receiver's control connection whose serial number is the fingerprint. With 5, the sender
 *   closes this connection to replace it.
 * - 11 RESET. Repeated. A connection has ended at its listener (extra 0) or dialer (1). The
 *   sequence number holds 32 * channel + index, and from bit 32 the serial number. The
 *   fingerprint holds the messages received, and from bit 32 those sent. With extra 2, the
 *   sender has lost its connection to the receiver for good.
 * - 12 GROUP. The following frames concern the `uid` in the sequence number, or with 0 the job.
 *   The fingerprint holds the sender's rank there, and from bit 32 the receiver's.
 * - 13 CREDIT. Extra: how many messages of a shared connection were released, modulo 256.
 * - 14 SHARED. DATA on that connection. Bytes 4 to 7 hold length (2), channel (1) and that count
 *   (1).
 * - 15 TUNNEL. Up to 16 KiB of another communicator's shared link (tcp_tunnel.h).
 *
 * Kinds 5 to 12 take control connections, except that RESET with extra 2 may take any.
 *
 * A compressed message has the format of kern/lossless.c, and is striped afterwards. It ends
 * with two 8-byte sums: that of its 8-byte words and remaining bytes, and that of the running
 * totals. A wrong sum or format gives `HK_CORRUPT`.
 *
 * A striped message is a run of DATA frames with consecutive numbers and one fingerprint, the
 * first on socket 0. Their fragment field is 1, and 2 in the last. A listener may decline a
 * socket index above 0 with "wrong destination".
 *
 * Channels 0 and 1 carry collectives, alternately, or by size on high-latency links. Channel 2 has
 * calls that overtake, 3 sends and receives, 4 the small messages of 0 to 3 in both directions, and
 * 5 a worker channel on each socket. */
#ifndef HKI_FRAME_H
#define HKI_FRAME_H

#include "net/net.h"

#include <hocket/unstable/flight_path.h>

#define HKI_FRAME_HEAD 64
#define HKI_HELLO 64
#define HKI_TUNNEL_BYTES 16384 /* of a TUNNEL frame's payload, at most */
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
    HKI_FRAME_SHARED, /* only on the wire: a DATA frame that `is_shared` */
    HKI_FRAME_TUNNEL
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
