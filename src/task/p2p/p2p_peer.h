/* SPDX-License-Identifier: Apache-2.0
 * What the point-to-point protocol (p2p.h) keeps for each peer. The engine's lock guards it. */
#ifndef HKI_P2P_PEER_H
#define HKI_P2P_PEER_H

#include "task/p2p/p2p_record.h"
#include "task/task.h"

/* An announcement that no receive has matched. Its eager payload follows it in memory. It also
 * holds a peer's HKI_RECORD_POSTED. */
typedef struct hki_unexpected {
    hki_tree_node node;
    struct hki_unexpected *next; /* in a free list, or among a peer's cancelled grants */
    hki_record record;
    uint32_t from, ordinal;
    size_t filled; /* bytes of payload that have arrived */
    _Alignas(HKI_LINE) uint8_t payload[];
} hki_unexpected;

/* Tasks linked by `queue`. */
typedef struct hki_task_queue {
    hk_request *head, *tail;
} hki_task_queue;

static inline void hki_queue_push(hki_task_queue *q, hk_request *t)
{
    t->queue = NULL;
    *(q->head ? &q->tail->queue : &q->head) = t;
    q->tail = t;
}

typedef struct hki_p2p_peer {
    hki_port *port; /* NULL until it is first used */
    uint32_t rank;
    uint32_t fast_below;   /* bytes below which messages to and from it can take the fast path */
    uint32_t inline_bytes; /* of payload and answers that fit the message of an announcement */
    bool local;
    bool cut_off;   /* no message is taken from it or sent to it any more */
    hk_status lost; /* see hki_p2p_lost */
    uint64_t open;  /* unfinished tasks with it */
    /* As a sender. Separate queues keep grants from waiting behind data. */
    hki_task_queue announcements, data;
    uint32_t announced;               /* the ordinal of the last announcement to it */
    uint32_t known_receives;          /* its entries in hki_p2p.posted */
    hki_record advance;               /* its grant for the next one; kind 0: none */
    size_t credit_used, eager_credit; /* the latter: its part for sends that wait for a grant */
    bool lacks_credit;                /* an announced send may be waiting for it */
    bool is_closing;                  /* it has called hk_comm_closing */
    uint64_t void_grants;             /* at most so many may still come for resumed sends */
    uint32_t optional_last;           /* how many of the last messages to it may stay unread */
    uint32_t optional_if_cancelled;   /* the same once its advance grant has no receive */
    uint64_t mark;                    /* of its last zero-copy piece, if later sends wait for it */
    hki_trial *trials;                /* of copy protocols; NULL before the first large send */
    /* As a receiver. */
    hki_task_queue grants;
    uint32_t arrived;          /* the ordinal of the last announcement from it */
    uint32_t parsed;           /* bytes of its oldest message that were handled */
    hk_request *candidate;     /* the receive to grant in advance */
    hk_request *advanced;      /* the receive that was granted in advance */
    hk_request *receiving;     /* the receive that got the last piece */
    hki_unexpected *filling;   /* an unexpected message whose payload is still arriving */
    hki_unexpected *cancelled; /* see p2p_cancel.c; newest first, until their payload is whole */
    size_t stored, credit_due;
    uint32_t reported; /* unmatched receives whose HKI_RECORD_POSTED has left */
    bool told_closing;
    hki_any_match any_match;
} hki_p2p_peer;

#endif
