/* SPDX-License-Identifier: Apache-2.0
 *
 * The records and credits of point-to-point messages. Sizes are in bytes.
 *
 * Channel 3 is the same on all transports. Let F be a hash of the `uid`. A message with
 * fingerprint F holds records of 16 bytes: kind (1), type (1), length (6), number (4) and tag
 * (4).
 *
 * Both ranks count a sender's announcements from 1, modulo 2^31; that count is the ordinal. An
 * announcement's number is the send's id, for reports. It is the last record of its message,
 * which may end with the whole payload.
 *
 * - 1 announce (sender): a send whose payload follows the grant.
 * - 2 grant (receiver): a receive matched the announcement with this ordinal.
 * - 3 immediate (sender): a send whose payload follows at once, before the next announcement.
 * - 4 buffered (sender): the same, within the eager limit. It gets no grant.
 * - 5 advance (receiver): grants the announcement with this ordinal, the next to arrive, if it
 *   has this type (255: any), length and tag. Otherwise it is void.
 * - 6 credit (receiver): returns length bytes of credit, once 1 MiB is due. With number 1, it
 *   also says that the receiver has called `hk_comm_closing`.
 * - 7 resume (sender): the send with this ordinal, announced for lack of credit, is now
 *   buffered: its payload follows at once. A grant that crosses this record is void.
 * - 8 posted (receiver): replaces advance on high-latency links. It is paired with the first
 *   announcement of this tag, from this ordinal on, that has no such record yet. It grants that
 *   send if type and length agree. At most 256 are unpaired.
 *
 * The code calls kind 3 EAGER.
 *
 * Other payload is sent in pieces without a header, with fingerprint F xor (2 * ordinal + 1). If
 * the sender already has the advance grant, the first piece may replace the announcement.
 *
 * A sender has 4 MiB of credit per peer. An immediate or buffered message takes 272 bytes plus
 * its length, rounded up to a power of two and to at least 64. A grant returns that of an
 * immediate message. Ordinals stay less than 2^30 ahead of an unmatched send. */
#ifndef HKI_P2P_RECORD_H
#define HKI_P2P_RECORD_H

#include "base/wire.h"

#include <endian.h>

enum {
    HKI_RECORD_ANNOUNCE = 1, /* payload follows the grant */
    HKI_RECORD_GRANT,
    HKI_RECORD_EAGER,    /* payload follows at once */
    HKI_RECORD_BUFFERED, /* likewise, and no grant is wanted */
    HKI_RECORD_ADVANCE,  /* grants the announcement of this ordinal if it has this envelope */
    HKI_RECORD_CREDIT,   /* returns the credit of buffered messages; number 1: closing */
    HKI_RECORD_RESUME,   /* turns the announcement of this ordinal into a buffered one */
    HKI_RECORD_POSTED,   /* a receive for the next unpaired announcement of its tag: p2p_posted.c */
    HKI_RECORD_GRANTED   /* never sent: an announcement that a cancelled receive has granted */
};

#define HKI_RECORD_BYTES ((size_t)16)
#define HKI_ANY_DTYPE 0xff /* in the advance grant of hk_recv_max */
#define HKI_ORDINAL_MASK 0x7fffffffU
/* The most that a receiver stores for one sender's unmatched payloads, as hki_p2p_cost counts. */
#define HKI_CREDIT_BYTES ((size_t)4 << 20)
#define HKI_CREDIT_BATCH (HKI_CREDIT_BYTES / 4)
#define HKI_MAX_POSTED 256       /* unmatched receives that a rank may report to one sender */
#define HKI_MESSAGE_OVERHEAD 272 /* an hki_unexpected, and what the allocator adds to align it */

typedef struct hki_record {
    uint8_t kind, dtype;
    uint64_t bytes;
    uint32_t number; /* of an announcement the send's id, for reports; otherwise an ordinal */
    int32_t tag;
} hki_record;

/* Avoids hki_put64, whose bytes GCC does not merge into one store here. */
static inline void hki_record_put(uint8_t *to, hki_record r)
{
    const uint64_t first = htole64(r.kind | (uint64_t)r.dtype << 8 | r.bytes << 16);
    const uint64_t second = htole64(r.number | (uint64_t)(uint32_t)r.tag << 32);
    memcpy(to, &first, sizeof first);
    memcpy(to + sizeof first, &second, sizeof second);
}

static inline hki_record hki_record_get(const uint8_t *from)
{
    const uint64_t first = hki_get64(from);
    const uint64_t second = hki_get64(from + sizeof first);
    return (hki_record){(uint8_t)first, (uint8_t)(first >> 8), first >> 16, (uint32_t)second,
                        (int32_t)(second >> 32)};
}

/* Returns whether an advance grant has the envelope of this announcement. */
static inline bool hki_record_grants(const hki_record *g, const hki_record *a)
{
    return g->kind && g->tag == a->tag && g->bytes == a->bytes &&
           (g->dtype == a->dtype || g->dtype == HKI_ANY_DTYPE);
}

static inline uint32_t hki_next_ordinal(uint32_t n) { return (n + 1) & HKI_ORDINAL_MASK; }

/* Returns the binary logarithm of the memory that holds an eager payload. */
static inline uint32_t hki_p2p_size_class(size_t bytes)
{
    return hki_log2_ceil((uint32_t)hki_max(bytes, HKI_LINE));
}

/* Returns the credit that an eager message takes: the memory that stores it if it is unexpected. */
static inline size_t hki_p2p_cost(size_t bytes)
{
    return HKI_MESSAGE_OVERHEAD + ((size_t)1 << hki_p2p_size_class(bytes));
}

#endif
