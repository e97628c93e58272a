/* SPDX-License-Identifier: Apache-2.0
 *
 * What a process and a communicator have of this transport. Internal to it.
 *
 * The files stand in one line, and each uses only those before it: tcp_silence.c, tcp_link.c,
 * tcp_dial.c, tcp_drain.c, tcp_port.c, tcp.c. The engine's lock guards all of it. */
#ifndef HKI_TCP_H
#define HKI_TCP_H

#include "net/transport.h"

typedef struct hki_link hki_link;         /* one socket: tcp_link.h */
typedef struct hki_tcp hki_tcp;           /* of a process */
typedef struct hki_tcp_comm hki_tcp_comm; /* of a communicator */
typedef struct hki_door hki_door;         /* tcp_door.h */

#define HKI_SOCKETS 4 /* most sockets of a lane's direction */
#define HKI_ENDED 64
#define HKI_SILENT 64 /* processes that are asked at a time, at most */
/* Nobody has waited for a process for so long: the next wait and its question begin anew. */
#define HKI_REST_US 1000000

/* Where a rank wants the message of that number: hki_port_ops.expect. */
typedef struct hki_expected {
    void *place;
    size_t bytes;
    uint64_t fingerprint;
    uint32_t number;
    bool taken; /* a message of that number is being stored there, or has been; place: NULL */
} hki_expected;

/* What this rank knows of another. Times are 0 if it never happened. */
typedef struct hki_tcp_other {
    bool left;           /* it said goodbye */
    uint64_t lost_us;    /* a link to it broke, or it left */
    uint64_t refused_us; /* nobody listens there any more. It has died or left, and only matters to
                            who needs it */
    uint64_t waits_us;   /* its last WAIT came, which named this rank: */
    uint32_t waiting_for;
    /* This rank waits for it since `since_us`, in its own call number `call`. */
    uint64_t call, since_us, looked_us;
    uint64_t sent_us, answered_us; /* it was asked whether it is alive, and has answered */
    uint64_t entered, finished; /* its last calls, by its last answer */
    uint32_t address;           /* hki_link.address of one that has reached it; 0: none has */
    /* Arrivals and releases of its messages: now, and as hki_tcp_last_inbound_us saw last. */
    uint64_t messages, messages_seen, draining_us;
} hki_tcp_other;

/* A process that was asked whether it is alive, and has not answered since. */
typedef struct hki_silence {
    uint64_t token; /* 0: none */
    uint64_t asked_us, looked_us; /* first, and last that somebody here waited for it */
} hki_silence;

struct hki_tcp_comm {
    hki_board board; /* first */
    hki_tcp_comm *next;
    hki_tcp *tcp;
    hki_shape shape;
    hki_peer *const *peers;
    const hki_job *job;     /* by which its ranks know each other; NULL: they are threads */
    hki_link **out, **in;   /* by hki_tcp_at */
    uint32_t sockets;       /* each way, for large messages */
    hki_expected *expected; /* [channel * ranks + peer] */
    hki_call_record *known; /* [peer * HKI_KNOWN + seq % HKI_KNOWN] */
    hki_tcp_other *others;  /* by peer */
    uint64_t told_wait_us;  /* when this rank last told that it waits, and for whom */
    uint32_t told_wait_for;
    /* When no descriptor was left for a connection that messages wait for, and since when that
     * happens again and again. */
    uint64_t starved_us, starving_us;
    bool heard; /* a failure report came */
    hki_failure_report failure_report;
    hki_failure_report told; /* our own failure report, for links that come up later */
    bool failed;
};

struct hki_tcp {
    hki_end end; /* first; paced: something waits for the bucket */
    int epoll, listener;
    uint64_t turns; /* how often it has looked at all its connections */
    int spare; /* a descriptor kept back, to learn who connects when no other is left; -1: in use,
                  and the listener is not watched */
    hki_door *door;
    uint64_t token; /* of this process's segment: who is meant by a hello */
    hki_tcp_comm *comms;
    hki_link *links;
    bool exits; /* this process has announced its exit */
    bool asked; /* is any link's `asked` set? */
    /* Communicators that have ended here, latest HKI_ENDED: who still asks is told how. */
    struct {
        uint64_t uid;
        uint32_t rank;
        hki_failure_report failure_report;
    } ended[HKI_ENDED];
    uint32_t nended;
    uint32_t parked;
    uint64_t reassured_us; /* when their other ends last heard that this process lives */
    /* Tokens of processes with which a link broke without a goodbye, latest HKI_ENDED. */
    uint64_t broken[HKI_ENDED];
    uint32_t nbroken;
    hki_silence silent[HKI_SILENT];
    /* A token bucket for all that leaves: rate 0 = no limit. */
    uint64_t rate, bucket, filled_us;
};

/* What epoll says is ready: a link, the listener of an end, or a guest, by the lowest bits. */
enum { HKI_READY_LINK, HKI_READY_LISTENER, HKI_READY_GUEST, HKI_READY_MASK };

/* ---- tcp_silence.c */
/* NULL: that process owes no answer, or nobody has looked at it for a while. */
hki_silence *hki_silence_of(hki_tcp *, uint64_t token, uint64_t now_us);
/* It is asked now, and was not before. NULL: too many others are silent already. */
hki_silence *hki_silence_begin(hki_tcp *, uint64_t token, uint64_t now_us);
/* It has given a sign of life. */
void hki_silence_end(hki_tcp *, uint64_t token);

/* The channel without messages. */
static inline uint32_t hki_tcp_control(const hki_tcp_comm *c) { return c->shape.channels; }
static inline size_t hki_tcp_at(const hki_tcp_comm *c, uint32_t channel, uint32_t peer,
                                uint32_t index)
{
    return ((size_t)channel * c->shape.ranks + peer) * HKI_SOCKETS + index;
}

#endif
