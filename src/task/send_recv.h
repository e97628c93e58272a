/* SPDX-License-Identifier: Apache-2.0
 *
 * Matches sends and receives. send_recv.c describes the protocol. The engine's lock is held. */
#ifndef HKI_SEND_RECV_H
#define HKI_SEND_RECV_H

#include "plan/signature.h"
#include "task/tree.h"

typedef struct hki_tasks hki_tasks; /* task.h */

typedef enum hki_p2p_state {
    HKI_P2P_NEW,   /* waits for events or for its buffer */
    HKI_P2P_CLEAR, /* may use its buffer */
    HKI_P2P_ANNOUNCED,
    HKI_P2P_MATCHED,
    HKI_P2P_MOVING
} hki_p2p_state;

typedef struct hki_announcement {
    hki_tree_node node;
    struct hki_announcement *next; /* in the free list */
    uint32_t from, id;
    int32_t tag;
    uint32_t dtype;
    uint64_t bytes;
    uint8_t payload[24];
} hki_announcement;

/* Tasks that have a message for one peer, linked by `queue`. */
typedef struct hki_send_queue {
    struct hk_request *head, *tail;
} hki_send_queue;

/* Where sends and receives meet. */
typedef struct hki_p2p {
    uint32_t next_id;
    /* A task's match_node is in one of these, except while the task is in a send queue. */
    hki_tree_node *receives;  /* unmatched, by tag and peer */
    hki_tree_node *sends;     /* not yet clear, or behind such a send, by tag and peer */
    hki_tree_node *announced; /* sends that wait for their grant, by id and peer */
    hki_tree_node *granted;   /* receives that wait for data, by the sender's id and peer */
    /* By ready_node, in the order of submission: the heads of the send queues, and new tasks whose
     * dependencies are to be checked. Progress visits no others. */
    hki_tree_node *ready;
    hki_send_queue *queues; /* two for each peer, so that no grant waits behind data */
    hki_tree_node *waiting; /* announcements without a receive, by tag and peer */
    uint64_t arrivals;      /* their order */
    hki_announcement *free;
    uint64_t open; /* unfinished tasks */
} hki_p2p;

/* Returns false without memory. */
bool hki_p2p_open(hki_p2p *, uint32_t ranks);
/* A task for a send of `in` or a receive into `out`, as the signature says. To be submitted. NULL
 * without memory. */
struct hk_request *hki_p2p_new(hki_tasks *, const hki_signature *, const void *in, void *out);
/* Takes over a send or receive from hki_task_submit. May record a fault; finishes no task. */
void hki_p2p_submit(struct hk_request *);
/* Schedules the sends and receives that waited for the buffers of this finished task. */
void hki_p2p_unblock(struct hk_request *);
/* Drops all references to tasks, after all of them have failed. */
void hki_p2p_forget_tasks(hki_tasks *);
/* Makes progress on all unfinished sends and receives. May finish and recycle them, and record a
 * fault. */
void hki_p2p_pump(hki_tasks *);
/* This rank calls nothing more. Records a fault if a message has come that nobody takes. */
void hki_p2p_leave(hki_tasks *);
void hki_p2p_free(hki_p2p *); /* no task is open */

#endif
