/* SPDX-License-Identifier: Apache-2.0
 *
 * Packs and parses what the RDMA transport exchanges. Integers are little-endian. Layouts give
 * the offset, the size of each field on that line, and the fields.
 *
 * An offer lists up to 32 networks, best first, from which each rank selects one. A process that
 * has selected before offers only that one.
 *
 * An entry has 24 bytes:
 *
 *   0   16  RoCE: the GID. InfiniBand: subnet prefix (8), subnet manager's LID (2)
 *  16    1  Prefix length in bits; outside 1 to 128, it ends the list
 *  17    1  Flags: 1 InfiniBand, 2 RoCE v2, 4 IPv4, 8 link-local
 *  18    2  Partition key; 0 on RoCE
 *  20    4  Rate in MB/s
 *
 * Two ranks have one RC queue pair per channel. Either may begin. Each sends its address,
 * connects to the other's, and sends ready; it writes once it has the other's ready or first
 * write.
 *
 * A setup message has 64 bytes:
 *
 *   0    1  Flags (1 address, 2 ready, 4 final), channel, MTU (ibv_mtu), 1 if RoCE
 *   4    2  LID
 *   8   16  GID
 *  24    8  Address of the receive ring
 *  32    4  Its rkey, queue pair number, first PSN, checksum seed
 *  48    8  Messages received. With final, sent at teardown and exit, they count as acknowledged
 *
 * With s slots, a sender has c = max(s, 32) credits. A receive ring holds c + 1 grant entries of
 * 64 bytes, then s slots that each follow 64 spare bytes. Everything is an RDMA write with
 * immediate data, which is big-endian and holds kind (2 bits), returned credits (7) and a value
 * (23). Messages are numbered from 0. A completion's length must match its kind and value.
 *
 * - 0 control writes nothing. Value 1 requests a grant for the next message.
 * - 1 copied (EAGER) writes fingerprint (8) and checksum (8), then the message, at the start of
 *   the next slot. The value is its length.
 * - 2 direct writes the message at the start of what is left of the granted region. The value is
 *   its length.
 * - 3 grant writes first message n, fingerprint, address, length (8 each), rkey and checksum (4
 *   each). The value is its entry, n mod (c + 1).
 *
 * Each message takes a credit, and a copied one also a slot. Credits return in order and free
 * their slots: with any write, or in a control write once half the slots or a quarter of the
 * credits are due. Checksums use the sender's seed; a copied one also covers number and length.
 *
 * A grant opens a granted region for the consecutive nonempty messages from n on that have its
 * fingerprint and fit. A copied message ends the region, and so does a request that has not
 * crossed its grant. An empty grant declines: the sender asks no more for the fingerprint of
 * message n. */
#ifndef HKI_IB_WIRE_H
#define HKI_IB_WIRE_H

#include "net/ib/verbs.h"
#include "net/net.h"

/* ---- Setup messages, which the control plane carries */

enum {
    HKI_IB_ADDRESS = 1, /* it has the address of the sender's queue pair */
    HKI_IB_READY = 2,   /* that queue pair accepts writes */
    HKI_IB_FINAL = 4    /* the sender is about to destroy it, after `received` messages */
};

typedef struct hki_ib_address {
    hki_ibv_gid gid;
    uint64_t ring;
    uint32_t rkey, qpn, psn;
    uint32_t seed; /* of the checksums in the headers that it sends */
    uint16_t lid;
    uint8_t mtu;
    bool roce;
} hki_ib_address;

typedef struct hki_ib_setup {
    uint8_t flags, channel;
    uint64_t received;
    hki_ib_address address;
} hki_ib_setup;

void hki_ib_setup_pack(const hki_ib_setup *, uint8_t out[HKI_SETUP_BYTES]);
/* Returns false if the bytes are invalid for a communicator with so many channels. */
bool hki_ib_setup_parse(const uint8_t in[HKI_SETUP_BYTES], uint32_t channels, hki_ib_setup *);

/* ---- Immediate data: kind (2 bits), returned credits (7), value (23) */

typedef enum hki_ib_kind {
    HKI_IB_CONTROL, /* no payload; value 1 asks where to write the next message */
    HKI_IB_EAGER,   /* a message of `value` bytes is in the ring */
    HKI_IB_DIRECT,  /* a message of `value` bytes is in the granted window */
    HKI_IB_GRANT    /* a grant is in entry `value` of the grant area */
} hki_ib_kind;

#define HKI_IB_MAX_VALUE ((1U << 23) - 1)

typedef struct hki_ib_immediate {
    hki_ib_kind kind;
    uint32_t credits, value;
} hki_ib_immediate;

uint32_t hki_ib_immediate_pack(hki_ib_immediate);
hki_ib_immediate hki_ib_immediate_parse(uint32_t big_endian);

/* ---- The header before an eager message. Its checksum also covers number and length */

#define HKI_IB_HEADER_BYTES 16

void hki_ib_header_pack(uint32_t seed, uint64_t number, uint32_t bytes, uint64_t fingerprint,
                        uint8_t out[HKI_IB_HEADER_BYTES]);
/* Reads each byte once, since the peer can still change them. Returns false for a bad checksum. */
bool hki_ib_header_parse(uint32_t seed, uint64_t number, uint32_t bytes,
                         const uint8_t in[HKI_IB_HEADER_BYTES], uint64_t *fingerprint);

/* ---- Grants */

#define HKI_IB_GRANT_BYTES 40

/* Receiver's memory for the consecutive messages from `first` on that have this fingerprint. An
 * empty one tells the sender to use the ring. */
typedef struct hki_ib_window {
    uint64_t first, fingerprint, address, bytes;
    uint32_t rkey;
} hki_ib_window;

void hki_ib_grant_pack(uint32_t seed, const hki_ib_window *, uint8_t out[HKI_IB_GRANT_BYTES]);
bool hki_ib_grant_parse(uint32_t seed, const uint8_t in[HKI_IB_GRANT_BYTES], hki_ib_window *);

/* Returns the length of the write that carries this immediate data. */
static inline uint32_t hki_ib_write_bytes(hki_ib_immediate m)
{
    if (m.kind == HKI_IB_EAGER) return HKI_IB_HEADER_BYTES + m.value;
    return m.kind == HKI_IB_DIRECT ? m.value : m.kind == HKI_IB_GRANT ? HKI_IB_GRANT_BYTES : 0;
}

#endif
