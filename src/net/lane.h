/* SPDX-License-Identifier: Apache-2.0
 *
 * A port is one rank's end of one channel of a communicator. It has a lane to every rank and a lane
 * from every rank. Ports are all that executors and transports share.
 *
 * A lane is first in, first out, bounded and reliable. Messages are written in place (reserve,
 * store, commit) and read in place (peek, load, release). No function ever waits: HKI_NOT_YET means
 * "ask again later". reserve and peek may be repeated, because they take nothing: commit and
 * release do. commit must follow its reserve at once, with the same arguments.
 *
 * The transport decides how a message travels. If both ends see the same memory, there are two ways
 * without a copy:
 *   - *By reference*: the sender says where the payload is, and the reader reads it there. The
 *     memory is lent until settled() says that all readers have finished. Readers that do not see
 *     that memory may be able to fetch it: then it is copied once, by them.
 *   - *By put*: a rank posts where it wants a later message, along with a message of its own. The
 *     other rank stores that later message there. It may do so once it has released the message
 *     with the post, or in the same step that reads it.
 *
 * All messages that a rank sends on one port form one sequence, whatever their destinations are,
 * because they may share a ring of slots. Commit them in the order of the plan. After HKI_BROKEN
 * the port cannot be used any more: port->status and port->culprit say why.
 *
 * Only one thread at a time uses a port. Arguments are read during the call and not kept, except
 * memory that is lent, posted or expected. */
#ifndef HKI_LANE_H
#define HKI_LANE_H

#include "base/base.h"

#include <string.h>

typedef enum hki_go { HKI_GO, HKI_NOT_YET, HKI_BROKEN } hki_go;

/* A message as its reader sees it. What identifies it: 64 bits over everything both ends must agree
 * on, or the low 32 of them where space is short. */
typedef struct hki_msg {
    const void *data;
    size_t bytes;
    uint64_t fingerprint, mask; /* mask: which bits of the fingerprint travelled */
    bool placed;                /* by put: it is already at the place that this rank posted */
} hki_msg;

/* One message to each of peers[0..n), of bytes <= port->slot_bytes. The rest may be left zero: no
 * ways around the copy. */
typedef struct hki_outgoing {
    const uint32_t *peers;
    uint32_t n;
    bool fetched;    /* lent even if its readers have to fetch it */
    bool stored : 1; /* a hint: its readers wait to store it, and so call `expect` */
    bool marked : 1; /* a hint: `commit` returns a mark, although it has copied the payload */
    bool bypasses;   /* with puts: they are too much for the caches */
    bool holds;      /* the sender has peeked, and reads for this message, the oldest one from each
                        of peers */
    size_t bytes;
    uint64_t fingerprint;
    const void *lent; /* where the payload lies once it is committed, and stays until settled; NULL:
                         nowhere that lasts */
    size_t ahead;     /* bytes behind `lent` that later messages to the same peers carry. They are
                         as they will be, and lent from now on */
    /* Messages of one run that go from one rank to another are told apart by chunk and ordinal. */
    uint32_t chunk, posted_ordinal;
    const uint32_t *ordinal; /* of this message, per peer; NULL: no puts */
    void *posted; /* where message `posted_ordinal` of that chunk from peers[0] may be stored;
                     NULL: nowhere */
    size_t posted_bytes;
} hki_outgoing;
_Static_assert(sizeof(hki_outgoing) <= 80, "GCC clears a larger one with a slow `rep stos`");

/* Where the payload must be stored: at every one of n places, at most one for each peer. Streaming
 * stores suit all but the first `cached` of them. */
typedef struct hki_places {
    void **at;
    uint32_t n, cached;
} hki_places;

typedef struct hki_port hki_port;

#define HKI_INJECT_HEADER 16 /* bytes by which a message of `inject` may exceed slot_bytes */

/* `send` and `glance` may be missing where small_bytes is 0. */
typedef struct hki_port_ops {
    /* Room for the message. places->at has room for n + 1; n == 0: the payload goes by reference
     * and is not stored anywhere. */
    hki_go (*reserve)(hki_port *, const hki_outgoing *, hki_places *);
    /* Both at once, for a message of up to port->small_bytes (0: never); nothing is sent unless it
     * gives HKI_GO. */
    hki_go (*send)(hki_port *, const uint32_t *peers, uint32_t n, const void *payload, size_t bytes,
                   uint64_t fingerprint);
    /* Returns a mark if memory was lent, else 0. */
    uint64_t (*commit)(hki_port *, const hki_outgoing *);
    /* Have all readers let go of what was lent under that mark (up_to: and under all before it)? If
     * not, port->holder is one of them. */
    bool (*settled)(hki_port *, uint64_t mark, bool up_to);
    /* Can any of [memory, memory + bytes) be lent, and be a place that is posted? fetched: also if
     * its readers have to fetch it. NULL: this port never can. */
    bool (*lendable)(hki_port *, const void *memory, size_t bytes, bool fetched);
    /* The oldest unread message from peer. */
    hki_go (*peek)(hki_port *, uint32_t peer, hki_msg *);
    /* The payload of the oldest unread message from peer, if it is there, up to small_bytes long,
     * and has these bytes and this fingerprint; else NULL: ask peek. NULL where small_bytes is 0.
     */
    const void *(*glance)(hki_port *, uint32_t peer, size_t bytes, uint64_t fingerprint);
    /* Before a peek: the oldest message from peer, if it has not begun to come, is so long and has
     * this fingerprint, may be stored at `place` as it comes, until it is released or the port
     * breaks. `ahead` bytes behind it are free too: the next messages from peer belong there. NULL:
     * this port stores nothing by itself. */
    void (*expect)(hki_port *, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint);
    /* Lets go of it. If what it lent turns out to have been void, the port breaks. */
    void (*release)(hki_port *, uint32_t peer);
    /* Messages committed to peer that it has not taken yet; 0 if it has left. */
    uint32_t (*unread)(hki_port *, uint32_t peer);
    /* Frees the port alone: what was committed still arrives. */
    void (*close)(hki_port *);
    /* true: small messages follow, which may travel together. false: all of them may leave. NULL:
     * each leaves by itself. */
    void (*hold)(hki_port *, bool);
    /* Ends all access to the callers' buffers for a peer that is gone, and frees what its unread
     * messages hold. Optional; a transport that has it also honors `keeps_p2p` in revoke. */
    void (*drop)(hki_port *, uint32_t peer);
    /* Sends a header, in whole 8-byte words, and payload as one message, which `glance` can find.
     * Returns false if there is no space. Optional, and only for point-to-point. */
    bool (*inject)(hki_port *, uint32_t peer, const void *header, size_t header_bytes,
                   const void *payload, size_t bytes, uint64_t fingerprint);
    /* Returns whether all messages to peer have left this host, or never will. NULL: the end of
     * this process discards none, or the transport has no `drop`. */
    bool (*transmitted)(hki_port *, uint32_t peer);
    /* Only worker channels use these two. Their endpoints may run on different threads at once,
     * for the peers for which `connect` has given HKI_GO. Its HKI_BROKEN breaks nothing. Local
     * ranks can connect to this one once it has connected to itself. */
    hki_go (*connect)(hki_port *, uint32_t peer);
    /* Reads and writes this endpoint's sockets. Returns whether anything moved. Optional. */
    bool (*progress)(hki_port *);
    /* Takes back an `expect` with this fingerprint. Returns false if its message has begun to be
     * stored, or still may be. Optional, and only for point-to-point. */
    bool (*unexpect)(hki_port *, uint32_t peer, uint64_t fingerprint);
} hki_port_ops;

struct hki_port {
    const hki_port_ops *ops;
    uint32_t ranks, rank;
    size_t slot_bytes, small_bytes;
    size_t per_peer_bytes; /* the longest message that, unread, delays none to another rank */
    uint8_t stores;   /* the hki_stores that its user has found to suit payload in shared memory */
    hk_status status; /* after HKI_BROKEN */
    uint32_t culprit; /* the rank whose link broke or whose bytes are wrong */
    uint32_t holder;  /* after HKI_NOT_YET from reserve, or settled: the rank that has to take a
                         message first */
    hk_link_stats stats;
    uint64_t lent; /* bytes sent that were lent or put */
    uint64_t saved_bytes; /* of those sent, by lossless compression */
};

/* Only the first cause counts. The port's user notices it at its next call. */
static inline void hki_port_break(hki_port *p, hk_status status, uint32_t culprit)
{
    HKI_ASSERT(status && culprit < p->ranks);
    if (p->status) return;
    p->status = status;
    p->culprit = culprit;
}

/* `inject` for any transport. */
static HKI_INLINED bool hki_port_inject(hki_port *port, uint32_t peer, const void *header,
                                        size_t header_bytes, const void *payload, size_t bytes,
                                        uint64_t fingerprint)
{
    if (HKI_LIKELY(port->ops->inject))
        return port->ops->inject(port, peer, header, header_bytes, payload, bytes, fingerprint);
    const uint32_t peers[] = {peer};
    const hki_outgoing o = {.peers = peers,
                            .n = 1,
                            .bytes = header_bytes + bytes,
                            .fingerprint = fingerprint};
    void *at[2];
    hki_places places = {.at = at};
    if (port->ops->reserve(port, &o, &places) != HKI_GO) return false;
    memcpy(at[0], header, header_bytes);
    if (bytes) memcpy((uint8_t *)at[0] + header_bytes, payload, bytes);
    port->ops->commit(port, &o);
    return true;
}

#endif
