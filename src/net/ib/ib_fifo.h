/* SPDX-License-Identifier: Apache-2.0
 *
 * The data path of one reliable queue pair: a FIFO of messages in each direction.
 *
 * Each message is one RDMA write with immediate data, and takes one credit until its reader
 * releases it. An eager message goes to the next slot of the peer's ring, which that credit frees.
 * A direct one needs no slot, so more of them can be in flight. It goes to a window that the
 * receiver has granted; the first message that does not fit ends the window on both sides. A
 * rendezvous message waits for a grant, and asks for one.
 *
 * A committed message waits in the send ring for the connection, a credit or a grant. So a sender
 * can always commit `slots` unread messages, even while credits are held back for piggybacking.
 *
 * Messages are numbered from 0. No function waits or allocates; the engine's lock is held. */
#ifndef HKI_IB_FIFO_H
#define HKI_IB_FIFO_H

#include "net/ib/ib_wire.h"

typedef struct hki_ib_outbound {
    uint64_t fingerprint;
    uint32_t bytes, lkey, slot;
    const void *source; /* registered memory of the caller; NULL: the payload is in `slot` */
    uint64_t mark;      /* of that memory, as hki_port_ops.commit returns it */
    bool rendezvous;
} hki_ib_outbound;

typedef enum hki_ib_fault {
    HKI_IB_HEALTHY,
    HKI_IB_CORRUPT,      /* the peer violated the protocol */
    HKI_IB_WORK_FAILED,  /* `code` is the status of a work completion */
    HKI_IB_VERB_FAILED,  /* `code` is an errno value */
    HKI_IB_CANNOT_PIN,   /* the same for the registration of the rings */
    HKI_IB_CANNOT_ROUTE, /* the same for connecting the queue pair */
    HKI_IB_WRONG_LENGTH, /* a write had `code` bytes, unlike what its immediate data says */
    HKI_IB_FATAL_EVENT,  /* `code` is the type of an asynchronous event */
    HKI_IB_OTHER_LINK_LAYER,
    HKI_IB_OTHER_SUBNET
} hki_ib_fault;

typedef struct hki_ib_fifo {
    /* Set by the owner. */
    hki_ibv_qp *qp;
    hki_ibv_cq *cq;
    uint32_t slots, credits, inline_bytes;
    size_t slot_bytes;
    uint8_t *send_ring, *receive_ring; /* hki_ib_ring_bytes each */
    uint32_t lkey, seed;
    hki_ib_address peer;
    bool writable;             /* both queue pairs are ready */
    hki_ib_outbound *outbound; /* `credits` entries each */
    hki_msg *inbound;
    /* The first fault ends all activity. */
    hki_ib_fault fault;
    int code;
    uint32_t vendor_error; /* of a failed work completion */
    /* Sender. */
    uint64_t committed, posted, completed;
    uint64_t confirmed;        /* messages that the peer received before it finalized */
    uint64_t credited;         /* messages whose credit has returned */
    uint64_t staged, unstaged; /* slots of the send ring that were filled, and freed */
    uint64_t eager_posted;
    uint64_t eager_in_flight; /* bit k: message credited + k holds a slot of the peer's ring */
    uint32_t work_requests;   /* in the send queue */
    hki_ib_window send_window;
    bool granted, asked;   /* for the next message to post */
    bool declined;         /* the last grant was empty: its fingerprint needs no other */
    uint64_t direct_bytes; /* written from the caller's memory into a window */
    /* Receiver. */
    uint64_t arrived, released;
    uint64_t eager_arrived, eager_returned;
    uint32_t credits_due, slots_due;
    hki_ib_window receive_window;
    bool answered, peer_asks; /* for the next message to arrive */
} hki_ib_fifo;

/* Returns how many messages can be in flight. */
static inline uint32_t hki_ib_credits(uint32_t slots) { return (uint32_t)hki_max(slots, 32); }
static inline uint32_t hki_ib_send_depth(const hki_ib_fifo *f) { return f->credits * 3 / 2; }
/* For each credit, a peer can send a message, a credit, a request and a grant; and one more grant.
 */
static inline uint32_t hki_ib_receive_depth(const hki_ib_fifo *f) { return 4 * f->credits + 1; }
/* A ring has credits + 1 lines for grants, then the slots, each after a line that ends in its
 * header. */
static inline size_t hki_ib_ring_bytes(const hki_ib_fifo *f)
{
    return (f->credits + 1) * (size_t)HKI_LINE + f->slots * (HKI_LINE + f->slot_bytes);
}

/* Records a fault, unless there is one. */
void hki_ib_fifo_fail(hki_ib_fifo *, hki_ib_fault, int code);
/* Fills the receive queue of a new queue pair. */
void hki_ib_fifo_start(hki_ib_fifo *);
/* Handles completions, and posts what they allow. Returns true if anything happened. */
bool hki_ib_fifo_progress(hki_ib_fifo *);

/* Returns whether a message can be committed. staged: its payload needs a slot of the send ring. */
static inline bool hki_ib_fifo_has_room(const hki_ib_fifo *f, bool staged)
{
    return f->committed - f->completed < f->credits &&
           (!staged || f->staged - f->unstaged < f->slots);
}
/* Returns the slot for the payload of the next message without a `source`. */
void *hki_ib_fifo_slot(const hki_ib_fifo *);
void hki_ib_fifo_commit(hki_ib_fifo *, const hki_ib_outbound *);
/* Returns whether the peer has yet to receive a message whose mark is in [first, last]. */
bool hki_ib_fifo_uses(const hki_ib_fifo *, uint64_t first, uint64_t last);
/* Returns whether a message or a window is in this region. */
bool hki_ib_fifo_needs(const hki_ib_fifo *, const hki_ibv_mr *);
static inline uint64_t hki_ib_fifo_delivered(const hki_ib_fifo *f)
{
    return hki_max(f->completed, f->confirmed);
}

/* Returns whether the next message to read has yet to arrive, and has no window. */
static inline bool hki_ib_fifo_can_grant(const hki_ib_fifo *f)
{
    return f->writable && f->arrived == f->released && !f->answered && !f->receive_window.bytes;
}
/* Grants memory for it, if so. `first` is filled in. */
void hki_ib_fifo_grant(hki_ib_fifo *, hki_ib_window);
/* Returns the oldest unread message, or NULL. A peer that waits for a grant is told to use the
 * ring, so grant first. */
const hki_msg *hki_ib_fifo_peek(hki_ib_fifo *);
void hki_ib_fifo_release(hki_ib_fifo *);

#endif
