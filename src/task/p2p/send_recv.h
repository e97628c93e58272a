/* SPDX-License-Identifier: Apache-2.0
 *
 * Sends and receives. p2p.h describes the protocol. The engine's lock is held.
 *
 * Sends are synchronous by default, so that correctness does not depend on buffer space, and a
 * mismatch fails both calls. A posted receive sends its grant in advance, off the critical path.
 * Delaying grants by a timer would stall a sender while its receiver computes.
 *
 * Only high-latency links grant several receives in advance. Each grant is a message, and
 * elsewhere that costs more than the wait that it saves. Limit: a receive from any rank has no
 * advance grant, and holds back those of its tag.
 *
 * Each destination has its own buffers, so an unread message blocks none for another rank. The
 * eager limit makes every receiver drain its FIFOs, so ranks must agree on it. Limit: from 16
 * local ranks, each destination of messages above 2 KiB adds 128 KiB of memory.
 *
 * A synchronous send is an eager send that waits for its grant. So a short payload leaves with
 * the announcement in both modes. A long one would delay a later message that is needed first.
 *
 * A rank polls only the peers with which it has an unfinished operation. Messages that stay in
 * the FIFO until their receive is posted need no second copy.
 *
 * Under HK_SCOPE_PEER, a send over TCP finishes only when its last byte has left the host. After a
 * lost message, its two ends count as gone only for each other's sends and receives. If a rank dies
 * during a large send but has finished a later one with that tag, the first receive fails and the
 * second gets the later message. */
#ifndef HKI_SEND_RECV_H
#define HKI_SEND_RECV_H

#include "plan/signature.h"
#include "task/tree.h"

typedef struct hki_tasks hki_tasks; /* task.h */

#define HKI_P2P_MAX_BYTES ((UINT64_C(1) << 48) - 1) /* what an announcement can state */
#define HKI_P2P_FIRST_ARRIVAL (UINT64_C(1) << 62)
#define HKI_P2P_SIZE_CLASSES 22                     /* powers of two up to 2 MiB */

typedef enum hki_p2p_state {
    HKI_P2P_NEW,   /* waits for events or for its buffer */
    HKI_P2P_CLEAR, /* may use its buffer */
    HKI_P2P_ANNOUNCED,
    HKI_P2P_MATCHED,
    HKI_P2P_MOVING
} hki_p2p_state;

/* The protocol state of one send or receive. */
typedef struct hki_transfer {
    size_t moved;     /* bytes */
    uint64_t mark;    /* of the last piece that the peer reads from the send's buffer; 0: none */
    uint32_t ordinal; /* of its announcement, among those from the sender to the receiver */
    uint8_t kind;     /* of that announcement */
    uint8_t way;      /* the copy protocol, an hki_way; 0: not chosen yet */
    bool zero_copy;
    bool is_paired;    /* by an HKI_RECORD_POSTED */
    uint64_t timed_ns; /* when the payload began to move, if this send is timed */
} hki_transfer;

/* What hk_recv_max adds to a receive. Its out_bytes becomes the message's length at the match. */
typedef struct hki_recv_max {
    bool enabled;
    size_t *bytes; /* where the caller reads that length, or NULL */
} hki_recv_max;

/* The last receive from any rank that took a peer's message from a receive which names it. */
typedef struct hki_any_match {
    hki_signature call;
    uint64_t number; /* in the flight record */
    uint32_t id;
    uint64_t last_order; /* of the tasks at that time; 0: there was no such receive */
} hki_any_match;

/* Where sends and receives meet. */
typedef struct hki_p2p {
    uint32_t ranks, next_id;
    size_t eager_limit; /* HOCKET_EAGER_LIMIT; 0: off */
    /* With a high latency, a message up to this size leaves before its grant; otherwise 0. An eager
     * limit turns that off, because its buffered sends need the credit. */
    size_t in_flight_bytes;
    uint64_t fingerprint;
    /* A task's match_node is in at most one of these. */
    hki_tree_node *receives;  /* unmatched, by tag and peer */
    hki_tree_node *sends;     /* not yet clear, or behind such a send, by tag and peer */
    hki_tree_node *announced; /* sends that wait for their grant, by peer and ordinal */
    hki_tree_node *granted;   /* matched receives that wait for data, by peer and ordinal */
    hki_tree_node *ready;     /* by ready_node: new tasks whose dependencies are to be checked */
    hki_tree_node *waiting;   /* unexpected messages, by tag and peer */
    hki_tree_node *posted;    /* receives of other ranks that no send is paired with, likewise */
    uint64_t arrivals;        /* the order within both */
    uint64_t put_back;        /* messages so far that were ordered before all arrivals */
    struct hki_p2p_peer *peers;
    uint64_t *active;    /* a bit for each peer that may have unfinished tasks */
    uint64_t any_source; /* unmatched receives from any rank */
    /* Recycled unexpected messages, by the size class of their payload. */
    struct hki_unexpected *free[HKI_P2P_SIZE_CLASSES];
    size_t free_bytes;
    uint64_t open; /* unfinished tasks */
} hki_p2p;

/* To be called with eager_limit set. Returns false without memory. */
bool hki_p2p_open(hki_tasks *);
/* Returns the value of that field for a link. A rate of 0 is unknown. */
size_t hki_p2p_in_flight_bytes(uint32_t mb_per_s, uint32_t latency_ns);
/* A task for a send of `in` or a receive into `out`, as the signature says. To be submitted. NULL
 * without memory. */
struct hk_request *hki_p2p_new(hki_tasks *, const hki_signature *, const void *in, void *out);
/* Takes over a send or receive from hki_task_submit. May record a fault; finishes no task. */
void hki_p2p_submit(struct hk_request *);
/* Schedules the sends and receives that waited for the buffers of this finished task. */
void hki_p2p_unblock(struct hk_request *);
/* Finishes an unfinished receive without a message, which a later one then gets. Returns false, and
 * changes nothing, if it is too late for that, or under HK_SCOPE_PEER. May record a fault. */
HKI_EXPORT bool hki_p2p_cancel(struct hk_request *);
/* Makes the data of a finished receive, whose `root` is its sender, the next message again. Returns
 * false without memory. May finish a task, or record a fault. */
HKI_EXPORT bool hki_p2p_put_back(hki_tasks *, const hki_signature *receive, const void *data);
/* Drops all references to tasks, after all of them have failed. */
void hki_p2p_forget_tasks(hki_tasks *);
/* Makes progress on all unfinished sends and receives. This and the next two may finish and recycle
 * tasks, and record a fault. */
void hki_p2p_pump(hki_tasks *);
/* Announces a send that was just submitted, if it can, without polling other ranks. */
void hki_p2p_start_send(struct hk_request *);
/* Takes the messages of all ranks, also those that no receive waits for. */
void hki_p2p_drain(hki_tasks *);
/* The fast path, for calls without events, callback, group or profiler. There must be a recycled
 * task. These start a send, do a whole receive, or submit a held receive, or else return false or
 * NULL and change nothing. A send yields a held task, unless it is blocking and has finished. */
bool hki_p2p_try_send(hki_tasks *, const hki_signature *, const void *in, size_t bytes,
                      bool blocking, struct hk_request **task);
bool hki_p2p_try_recv(hki_tasks *, const hki_signature *, void *out, size_t bytes);
struct hk_request *hki_p2p_try_post(hki_tasks *, const hki_signature *, void *out, size_t bytes);
/* Polls briefly for the message of an unfinished task. Only if declined is hki_p2p_pump needed. */
typedef enum hki_p2p_attempt { HKI_P2P_DONE, HKI_P2P_NOT_YET, HKI_P2P_DECLINED } hki_p2p_attempt;
hki_p2p_attempt hki_p2p_try_finish(struct hk_request *);
/* Tells the senders of unexpected messages, once, that this rank is closing. */
void hki_p2p_announce_closing(hki_tasks *);
/* Returns whether a send is pending whose receiver is not known to be closing. */
bool hki_p2p_may_be_received(const hki_tasks *);
/* This rank calls nothing more. Records a fault if a message has come that nobody takes. */
void hki_p2p_leave(hki_tasks *);
/* Returns whether the task is a receive whose message is stored here, so its sender may be gone. */
bool hki_p2p_has_buffered(const struct hk_request *);
/* Returns what has taken a message that this task, if it is a receive, still lacks, or NULL. */
const hki_any_match *hki_p2p_lost_match(const struct hk_request *);
/* Returns the status of hki_tasks_fail_peer for that rank, or HK_OK if it was not called. */
hk_status hki_p2p_lost(const hki_p2p *, uint32_t rank);
/* Returns a rank that has yet to take a message that it needs, on any channel, or UINT32_MAX. */
uint32_t hki_p2p_undrained(const hki_tasks *);
void hki_p2p_free(hki_p2p *); /* no task is open */

#endif
