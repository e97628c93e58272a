/* SPDX-License-Identifier: Apache-2.0
 * Packs and parses what the RDMA transport exchanges. docs/internals/protocol.md has the bytes. */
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
