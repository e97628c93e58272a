/* SPDX-License-Identifier: Apache-2.0
 *
 * Authenticated TCP connections, and the data path over them. The control plane (src/control) owns
 * the structs below and gets connection events and control frames through callbacks.
 *
 * The engine's lock guards all of it. Within a parallel region, each thread has the links of one
 * worker channel, and takes hki_tcp.shared for anything else that it changes.
 *
 * Parallel streams take at most a quarter of the limit of open files, or 1024. Worker threads
 * share those, and get none once the process uses a quarter. If a connection gets no descriptor
 * for 1 s, the operation fails. */
#ifndef HKI_TCP_H
#define HKI_TCP_H

#include "net/tcp/frame.h"
#include "net/tcp/tcp_process.h"
#include "net/transport.h"
#include "os/lock.h"
#include "secure/noise.h"

#define HKI_LINK_INDEXES HKI_WORKER_CHANNELS /* of the links of one channel to one peer */

typedef struct hki_link hki_link;         /* one socket: tcp_link.h */
typedef struct hki_tcp hki_tcp;           /* of a process */
typedef struct hki_tcp_comm hki_tcp_comm; /* of a communicator */

typedef struct hki_reverse_pool hki_reverse_pool; /* tcp_reverse.c */

/* A striped or compressed message that is being received. */
typedef struct hki_assembly {
    uint8_t *data; /* a slot, and one for compressed fragments; NULL until the peer connects */
    size_t bytes;  /* 0: there is no such message */
    uint64_t fingerprint;
    bool complete, compressed;
} hki_assembly;

/* Where a rank wants the message of that number: hki_port_ops.expect. */
typedef struct hki_expected {
    void *place;
    size_t bytes;
    uint64_t fingerprint;
    uint32_t number;
    bool taken; /* a message of that number is being stored there, or has been; place: NULL */
} hki_expected;

typedef struct hki_tcp_other {
    atomic_bool moved; /* a message arrived or was released since the last hki_tcp_receiving */
    bool probed;      /* its idle links got keepalive probes */
    bool dropped;     /* see hki_port_ops.drop */
    bool is_gone;     /* it was lost or has left, so no link with messages for it will come up */
} hki_tcp_other;

typedef enum hki_link_event {
    HKI_LINK_GREETED,    /* it can now carry control frames */
    HKI_LINK_ANSWERED,   /* the process that was dialed has sent something */
    HKI_LINK_DEFERRED,   /* that process cannot accept the link yet */
    HKI_LINK_REFUSED,    /* nobody listens at its port */
    HKI_LINK_REJECTED,   /* the same, or a firewall refuses; it is dialed again */
    HKI_LINK_UNANSWERED, /* no address has accepted for a while; repeated */
    HKI_LINK_EOF,        /* the stream has ended without a reset */
    HKI_LINK_CORRUPT,
    HKI_LINK_BROKEN
} hki_link_event;

/* Callbacks may write to the link, but not free it. */
typedef struct hki_tcp_callbacks {
    /* The link may have no communicator for ANSWERED and BROKEN. */
    void (*on_event)(hki_link *, hki_link_event);
    /* Gets each control frame with its payload, and the header of each DATA frame. */
    void (*on_frame)(hki_link *, const hki_frame *, const void *payload);
    /* Adds the call record to the header of an outgoing DATA frame. */
    void (*describe)(const hki_tcp_comm *, hki_frame *);
    /* Answers a hello for `failed` or, if that is NULL, for a communicator that was destroyed.
     * Returns false if the communicator is unknown. */
    bool (*reply_ended)(hki_link *, const hki_tcp_comm *failed);
    /* Answers an authenticated status query. The keys are NULL if the job has none. */
    void (*on_query)(hki_tcp *, int fd, const hki_hello *, const hki_noise_keys *);
} hki_tcp_callbacks;

struct hki_tcp_comm {
    hki_tcp_comm *next;
    hki_tcp *tcp;
    /* Has the job's control links, as its channel 0, and no others. It points to itself. */
    hki_tcp_comm *control;
    hki_shape shape;
    hki_peer *const *peers;
    const hki_job *job;     /* by which its ranks know each other; NULL: they are threads */
    hki_link **out, **in;   /* by hki_tcp_at */
    uint32_t sockets;       /* above the index of every link */
    hki_expected *expected; /* [(channel + worker) * ranks + peer]; see hki_tcp_workers */
    hki_assembly *assemblies; /* likewise */
    hki_tcp_other *others;  /* by peer */
    hki_remote_process *processes; /* of the job, by hki_peer.process */
    /* When no descriptor was left for a connection that messages wait for, and since when that
     * happens again and again. */
    uint64_t starved_us, starving_us;
    bool failed; /* a failure report waits for links that come up */
    hki_lossless lossless;
    uint8_t *compressed[1 + HKI_WORKER_CHANNELS]; /* see hki_link_compressed */
};

/* Belongs to tcp_lossless.c. */
typedef struct hki_lossless_state {
    double codec_ns;            /* per byte */
    uint32_t messages;          /* until the last calibration */
    double link_ns, exposed_ns; /* that recent messages took, and the part that was idle */
    uint64_t at_ns;             /* of the last message */
    int64_t idle_ns;            /* hki_recorder_idle_ns at that time */
    double backlog_ns;          /* and how long the link had yet to send */
    bool last_paid;             /* so the next message is compressed without a sample */
} hki_lossless_state;

struct hki_tcp {
    hki_end end; /* first; paced: something waits for the bucket */
    hki_tcp_callbacks callbacks;
    void (*on_hello)(hki_link *); /* hki_link_on_hello, which stands above the links */
    int epoll, listener;
    uint64_t turns; /* how often it has looked at all its connections */
    int spare; /* a descriptor kept back, to learn who connects when no other is left; -1: in use,
                  and the listener is not watched */
    struct hki_acceptor *door; /* tcp_door.h */
    uint64_t token; /* of this process's segment: who is meant by a hello */
    hki_tcp_comm *comms;
    hki_link *links;
    hki_reverse_pool *reverse_pools;
    bool pools_changed; /* so a link that waits for a reverse connection should try again */
    uint32_t parked;
    uint32_t streams_left; /* optional links that may still be opened or accepted */
    /* A token bucket for all that leaves: rate 0 = no limit. */
    uint64_t rate, bucket, filled_us;
    hki_lossless_state lossless;
    hki_lock shared;
};

/* What epoll says is ready: one of these, by the lowest bits. */
enum { HKI_READY_LINK, HKI_READY_LISTENER, HKI_READY_GUEST, HKI_READY_REVERSE, HKI_READY_MASK = 3 };

/* These four do what hki_end_ops says, on zeroed memory of the caller with `callbacks` set. */
bool hki_tcp_open(hki_tcp *, int epoll, uint64_t token, bool here, char error[160]);
void hki_tcp_close(hki_tcp *);
void hki_tcp_forked(hki_tcp *);
bool hki_tcp_progress(hki_tcp *);
/* Expires or redials connections that are not up, and closes those that hold messages for a rank
 * that is gone. To be called periodically. */
void hki_tcp_sweep(hki_tcp *, uint64_t now);

/* Accepts connections for a communicator whose `tcp`, `control`, `processes` and `shape` are set.
 * Returns false without memory; call hki_tcp_leave in either case. */
bool hki_tcp_join(hki_tcp_comm *, const hki_joining *);
/* Waits briefly until all queued frames are in the kernel. */
void hki_tcp_flush(hki_tcp_comm *);
/* Closes its connections. */
void hki_tcp_leave(hki_tcp_comm *);

/* Returns whether the process uses less than a quarter of its descriptors. */
bool hki_tcp_has_spare_descriptors(void);
/* Watches the listener, if there is a descriptor to keep back. */
void hki_tcp_listen_on(hki_tcp *);
/* No descriptor was left for a connection that this communicator needs. It waits: some may come
 * free. */
void hki_tcp_starved(hki_tcp_comm *);

/* Abandons the dial of a shared link, if it should yield to the handshake with this hello. */
void hki_tcp_yield_to(const hki_tcp *, const hki_hello *);
/* Implements hki_board_ops.explain_unconnected. */
bool hki_tcp_explain_unconnected(const hki_tcp_comm *, uint32_t peer, char text[HKI_DIAL_TEXT]);

extern const hki_transport hki_transport_tcp;

/* ---- The functions of hki_transport; the context is an hki_tcp_comm */
hki_port *hki_tcp_port(void *, uint32_t channel);
void hki_tcp_let_go(void *, bool keeps_p2p);
/* Implements hki_port_ops.drop. */
void hki_tcp_drop(hki_tcp_comm *, uint32_t channel, uint32_t peer);
/* Returns whether the peer's host lacks bytes of a link that is up. */
bool hki_link_is_unacknowledged(const hki_link *);
bool hki_tcp_undelivered(void *, uint32_t rank);
bool hki_tcp_dropped(void *, uint32_t rank);
bool hki_tcp_receiving(void *, uint32_t rank);

static inline hki_remote_process *hki_tcp_process(const hki_tcp_comm *c, uint32_t peer)
{
    return &c->processes[c->peers[peer]->process];
}

/* The channel of the shared links (tcp_shared.h). */
static inline uint32_t hki_tcp_shared(const hki_tcp_comm *c) { return c->shape.channels; }

/* The channel whose stream k carries worker channel k. */
static inline uint32_t hki_tcp_workers(const hki_tcp_comm *c) { return c->shape.channels + 1; }

/* Returns the length of `expected` and `assemblies`. */
static inline size_t hki_tcp_fifos(const hki_tcp_comm *c)
{
    return (hki_tcp_workers(c) + (size_t)c->shape.has_workers * HKI_WORKER_CHANNELS) *
           c->shape.ranks;
}

/* Returns whether nobody will take the queued messages. Only the last channel, that of sends and
 * receives, can outlast a failure, and so can the shared link. */
static inline bool hki_tcp_is_abandoned(const hki_tcp_comm *c, uint32_t channel, uint32_t peer)
{
    const bool has_p2p = channel + 1 == c->shape.channels || channel == hki_tcp_shared(c);
    return c->failed && (!has_p2p || c->others[peer].dropped);
}
static inline size_t hki_tcp_at(const hki_tcp_comm *c, uint32_t channel, uint32_t peer,
                                uint32_t index)
{
    return ((size_t)channel * c->shape.ranks + peer) * HKI_LINK_INDEXES + index;
}

#endif
