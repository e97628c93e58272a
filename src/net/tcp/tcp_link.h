/* SPDX-License-Identifier: Apache-2.0
 *
 * A link is one socket of a TCP lane, at either end.
 *
 * The sender of a lane connects a socket when it first needs one, and sends large messages on it.
 * Small ones take a link that the lanes of both ranks share (tcp_shared.h). The numbers of messages
 * keep the order of the lane. Failure reports travel on any socket, in both directions. Large
 * messages can be striped over several sockets (tcp_stripe.h).
 *
 * A job's control links have no messages. Who waits for a rank asks there whether it is alive.
 * Messages that nobody takes cannot block these questions, and not the failure reports either.
 *
 * TCP itself provides the back-pressure: a few complete messages are read ahead, and the rest stays
 * in the socket. A link is `out` where it was connected, and `in` where it was accepted.
 *
 * The states are DIALING -> PROVING (if the job has a key) -> GREETING -> UP -> CLOSED. An accepted
 * socket waits at the door (tcp_door.h) and starts in GREETING. It is PARKED while its communicator
 * does not exist here yet. Both ends of a data link are DIALING again while it is reopened
 * (tcp_reopen.h). */
#ifndef HKI_TCP_LINK_H
#define HKI_TCP_LINK_H

#include "net/tcp/tcp.h"
#include "net/tcp/tcp_dialer.h"
#include "net/tcp/tcp_tunnel.h"
#include "os/os.h"
#include "os/tcp_info.h"

#define HKI_INBOX 32768
#define HKI_NOTES 2560
#define HKI_READ_AHEAD 4
#define HKI_SHARED_CREDITS 16                     /* unreleased messages on a shared link */
#define HKI_SHARED_SLOTS (HKI_SHARED_CREDITS + 1) /* so it is never full, and always read */

typedef enum hki_link_state {
    HKI_DIALING,
    HKI_PROVING,
    HKI_GREETING,
    HKI_PARKED,
    HKI_UP,
    HKI_CLOSED
} hki_link_state;

/* A message on its way out: payload copied, or lent by its sender until it has left for the kernel;
 * *unsent counts such. */
typedef struct hki_parcel {
    size_t bytes;
    const void *lent;
    uint32_t *unsent;
} hki_parcel;

struct hki_link {
    struct hki_link *next; /* of the process */
    hki_tcp *tcp;
    hki_tcp_comm *comm; /* NULL: not attached yet */
    int fd;
    hki_link_state state;
    bool out, want_in, want_out;   /* as registered with epoll */
    bool greeted;                  /* in: a hello has come; there is one */
    bool extra;                    /* counts against hki_tcp.streams_left */
    bool is_worker;                /* it belongs to a worker channel */
    bool is_shared;                /* see tcp_shared.h */
    bool was_offered;              /* out: its peer may have accepted it */
    bool is_tentative;             /* in: its dialer may still abandon the socket */
    bool is_polled;                /* by hki_port_ops.progress, since the engine last saw it */
    uint8_t callbacks;             /* that are running for it */
    bool spared;                   /* in: has the descriptor that was kept back */
    bool used;                     /* a message has come */
    bool had_last;                 /* in: the last message of its lane came on it */
    bool told_end;                 /* our failure report went out on it */
    uint32_t refused;              /* out: attempts in a row that were refused */
    bool holds_p2p;                /* shared: a send's message may still be unacknowledged */
    bool was_rejected;             /* out: the last handshake was ended by whoever listens there */
    bool goodbye;                  /* the peer said it; what follows is no failure */
    bool is_replaced;              /* in: its dialer has closed it on purpose */
    bool reset;                    /* once a write has taken that error, reads see an end of file */
    bool may_have_ended;           /* set by each sweep, so that the next write checks first */
    uint32_t peer, channel, index; /* index: which of the sockets of its direction */
    uint64_t since_us;             /* of the current state */
    uint64_t yields_until_us;      /* out: the peer is dialing it, see hki_tcp_yield_to */
    bool is_reverse;               /* out: its socket is from hki_reverse_take */
    uint32_t written, received;    /* messages that its sockets took whole, and that have begun */
    uint32_t unanswered;           /* shared: messages sent since the last one came */
    uint32_t arrived;              /* messages on its earlier sockets */
    uint16_t up_serial;            /* hello.serial when it was last UP */
    uint64_t notified_us;          /* when a RESET frame last gave the peer its counts */
    uint64_t created_us;           /* when it last broke while UP, or else was dialed first */
    hki_hello hello;               /* in: what was said */
    hki_seal *seal;                /* encrypts what it sends; NULL: nothing does */
    hki_dialer dialer;             /* out. Its error EPROTO: accepted, but no welcome */
    uint8_t reply[HKI_HELLO];      /* out: to the hello */
    size_t reply_bytes;
    /* Bytes read and not understood yet. */
    uint8_t *inbox;                  /* own_inbox, or a larger one of hki_reopen_drain */
    size_t inbox_first, inbox_bytes; /* where they begin, and how many there are */
    bool crowded;                    /* small messages come one behind the other */
    /* Slots for messages read ahead, ahead_room each. */
    uint8_t *read_ahead;
    size_t ahead_room;
    hki_frame frame[HKI_SHARED_SLOTS];
    uint8_t *place[HKI_SHARED_SLOTS]; /* NULL: in the slot; else the payload goes there */
    uint8_t order[HKI_SHARED_SLOTS];  /* the slots of complete messages by age, then free ones */
    size_t got;                 /* payload bytes of the message being read */
    uint32_t depth, complete;   /* slots; complete messages */
    bool reading;               /* the one after the complete ones has begun */
    bool fresh;                 /* the current hki_link_read has completed one */
    bool deferred;              /* the next one begins in a later hki_link_read */
    /* A ring of messages to be sent: a head each, and queue_room for the payload unless it is lent.
     */
    uint8_t *queue;
    hki_parcel *parcels;
    size_t queue_room, sent; /* sent: bytes of the oldest that have left */
    uint32_t slots, q_first, q_used;
    /* Counts of a shared link's messages, modulo 256. */
    struct {
        uint8_t taken, returned;    /* sent, and those that the peer has released */
        uint8_t released, reported; /* here, and as the peer last heard */
    } credits;
    /* Frames of our own (CALL, FAIL, GOODBYE): go out between messages. */
    uint8_t *notes; /* own_notes, or a carrier's larger buffer */
    size_t notes_room, notes_bytes, notes_sent;
    uint64_t sent_uid;       /* of the last GROUP frame that went out on it */
    hki_group_address group; /* of the last one that came */

    hki_tunnels tunnels;
    hki_link *carrier, *next_tunnel; /* NULL unless it is a tunnel */
    uint64_t tunnel_number;          /* 0 until its hello is queued */
    bool tunnel_has_ended;           /* at the peer */
    uint64_t put_bytes;              /* that its sockets have taken */
    uint64_t queued_until;           /* where its last message ends among those, or the carrier's */

    hki_tcp_sample sample; /* the control plane's last one of this socket */
    uint8_t own_notes[HKI_NOTES];
    uint8_t own_inbox[]; /* HKI_INBOX bytes, whose pages are touched on first use */
};

static inline bool hki_link_writable(const hki_link *l) { return l->state != HKI_CLOSED; }

static inline hki_remote_process *hki_link_peer(const hki_link *l)
{
    return hki_tcp_process(l->comm, l->peer);
}
static inline bool hki_link_is_control(const hki_link *l) { return l->comm == l->comm->control; }
static inline bool hki_link_has_messages(const hki_link *l)
{
    return l->used || l->written || (!l->out && l->q_used);
}
static inline bool hki_link_is_full(const hki_link *l) { return l->complete == l->depth; }

static inline uint8_t *hki_link_payload(const hki_link *l, uint32_t slot)
{
    return l->place[slot] ? l->place[slot] : l->read_ahead + slot * l->ahead_room;
}

static inline uint32_t hki_link_credits_used(const hki_link *l)
{
    return (uint8_t)(l->credits.taken - l->credits.returned);
}

/* Returns where the payload of the next message belongs. The queue must have room. */
static inline uint8_t *hki_link_next_payload(const hki_link *l)
{
    const uint32_t slot = (l->q_first + l->q_used) % l->slots;
    return l->queue + slot * (HKI_FRAME_HEAD + l->queue_room) + HKI_FRAME_HEAD;
}

static inline void hki_link_enqueue(hki_link *l, const hki_frame *frame, hki_parcel payload)
{
    hki_frame_pack(frame, hki_link_next_payload(l) - HKI_FRAME_HEAD);
    l->parcels[(l->q_first + l->q_used++) % l->slots] = payload;
}

/* Returns where hki_tcp_compress keeps its output for this link. */
static inline uint8_t **hki_link_compressed(const hki_link *l, hki_tcp_comm *c)
{
    return &c->compressed[l->is_worker ? 1 + l->index : 0];
}

/* A link belongs to its process's end. Only
 * hki_link_free frees one: where it breaks it is closed, and a pointer to it stays good. */

/* ---- tcp_link.c */
void hki_link_notify(hki_link *, hki_link_event);
hki_link *hki_link_alloc(hki_tcp *); /* without a socket; NULL without memory */
/* Watches fd, which is the link's from here on. NULL without memory or if it cannot be watched: fd
 * is still the caller's. */
hki_link *hki_link_new(hki_tcp *, int fd);
/* Closes its socket too. The communicator's table of links keeps its pointer. */
void hki_link_free(hki_link *);
/* Reads and writes what is possible; true if bytes moved. A broken socket closes the link and tells
 * its communicator. A hello that is read on an accepted link is answered at once. */
bool hki_link_read(hki_link *);
bool hki_link_write(hki_link *);
/* Closing over unread bytes would reset the connection, and could discard the goodbye. */
void hki_link_discard_input(const hki_link *);
/* Frees the slot of the complete message at that position. */
void hki_link_release(hki_link *, uint32_t position);
/* Returns whether an idle timeout could explain the end of its socket. */
bool hki_link_is_idle(const hki_link *);
/* Sends a frame of our own between two messages; payload: that of its kind, or NULL. Dropped,
 * with false, if there is no room: notes repeat what the peer can ask again. */
bool hki_link_note(hki_link *, const hki_frame *, const void *payload);
/* To be called when what the link waits for may have changed. */
void hki_link_watch(hki_link *);
/* Closes the socket. An outgoing link that was not up yet, and one that can be reopened, are
 * DIALING without a socket. */
void hki_link_broke(hki_link *);
/* The same for a socket whose end only the peer has seen. */
void hki_link_reset(hki_link *);
/* Closes a link that is not up for good, because it has lost a message. */
void hki_link_fail(hki_link *);
/* Answers a hello: see hki_hello.welcome. */
void hki_link_greet(hki_link *, uint32_t welcome);
/* Makes the link one of the communicator's. false: no memory or too many streams, and it still
 * belongs to none. */
bool hki_link_attach(hki_link *, hki_tcp_comm *);
/* Sets up a link whose socket has just been welcomed. */
void hki_link_on_up(hki_link *);
/* Must precede a change of its state. */
void hki_link_unpark(hki_link *);

/* ---- tcp_link_accept.c */
void hki_link_on_hello(hki_link *);
/* Answers the hello that came on an accepted link, which is UP after it or CLOSED. */
void hki_link_welcome(hki_link *, hki_tcp_comm *);

/* ---- tcp_link_open.c */
/* The link to that rank, dialed if there was none; it may be long in coming up. NULL without
 * memory. */
hki_link *hki_tcp_dial_rank(hki_tcp_comm *, uint32_t peer, uint32_t channel, uint32_t index);
/* Tries the peer's next address on a link without a socket. */
void hki_tcp_dial_next(hki_link *);
/* Continues with a link that is DIALING or PROVING: authenticates, tries the next address, or takes
 * the peer for lost. Returns false if nothing has changed. */
bool hki_tcp_advance_dial(hki_link *);

#endif
