/* SPDX-License-Identifier: Apache-2.0
 *
 * The interface of the control plane (hki_board): heartbeats, call records and failure reports.
 *
 * Within a host it reads the peers' status blocks in shared memory (control/local.c). Between hosts
 * it exchanges frames over TCP (control/remote.h), whichever transport moves the data. */
#ifndef HKI_BOARD_H
#define HKI_BOARD_H

#include "net/intervals.h"
#include "net/transport.h"

/* What has become of a rank. */
typedef enum hki_presence {
    HKI_PRESENT,      /* nothing is known to be wrong with it */
    HKI_DIED,         /* its process has ended */
    HKI_REFUSES,      /* nobody listens at its port any more */
    HKI_DISCONNECTED, /* the connection to it broke, but its process lives */
    HKI_EXITED,       /* its process has announced a clean exit */
    HKI_STOPPED,      /* its process stands still */
    HKI_UNREACHABLE,  /* its host does not answer */
    HKI_NO_DATA_PATH  /* only in reports: the transport cannot reach it */
} hki_presence;

/* What the connections to a rank on another host have shown. */
enum {
    HKI_EXIT_CODE = 0xff,         /* with HKI_EXITS */
    HKI_EXITS = 1 << 8,           /* its process has announced a clean exit */
    HKI_HAS_ENDED = 1 << 9,       /* it has left, or is lost */
    HKI_IS_UNANNOUNCED = 1 << 10, /* a stream from it has ended without a goodbye */
    /* A connection has broken, and its host has yet to accept or refuse a new one. Until then, a
     * dead rank looks like a connection that a proxy has closed. */
    HKI_IS_RECONNECTING = 1 << 11,
    HKI_IS_DISCONNECTED = 1 << 12, /* it has confirmed that a connection cannot be reopened */
    HKI_IS_REFUSING = 1 << 13,     /* its port refuses, which may not yet prove a loss */
    HKI_IS_BLOCKED = 1 << 14,    /* it could never be dialed, and has not connected back as asked */
    HKI_STAYS_BLOCKED = 1 << 15, /* and its port refuses, and it has had enough time */
    HKI_HAS_WITHDRAWN = 1 << 16, /* it has left with hki_board.withdraws */
    HKI_HAS_ERRED = 1 << 17      /* and with hki_board.has_erred */
};

/* Only the local side has `needed`, and only the remote one `tell_wait` and all after `leave`.
 * The engine's lock is held in all but `bulletin`. None waits, but `fail` and `leave` for a moment.
 * Calls and whom a rank waits for are what it said: they are not validated. */
typedef struct hki_board hki_board;
typedef struct hki_board_ops {
    /* Call `seq` of rank, if it is known to have entered it and it is not too long ago. */
    bool (*entered)(hki_board *, uint32_t rank, uint64_t seq, hki_call_record *);
    /* The last calls that rank has entered and finished; 0: none. false: this is not known. */
    bool (*calls)(hki_board *, uint32_t rank, uint64_t *entered, uint64_t *finished);
    /* When rank said that it waits itself, within the last moments, and for whom; 0: it did not. */
    uint64_t (*waits)(hki_board *, uint32_t rank, uint64_t now_us, uint32_t *waiting_for);
    /* Has rank gone for good: HK_PEER_LEFT, HK_PEER_LOST? HK_OK: not that is known. Repeated calls
     * make sure that its death is noticed. */
    hk_status (*gone)(hki_board *, uint32_t rank, uint64_t now_us);
    /* What is known of rank, without asking anybody. since_us: from when on it is stopped or
     * unreachable. */
    hki_presence (*presence)(hki_board *, uint32_t rank, uint64_t now_us, uint64_t *since_us);
    /* Why another rank failed, or that one was lost (its body is zero then). HK_SYSTEM: no
     * descriptor is left for the connections of this rank. */
    bool (*failed)(hki_board *, hki_failure_report *, uint64_t now_us);
    /* A cheap look before each operation: is there such a failure report? */
    bool (*alarmed)(hki_board *);
    /* What rank publishes, if this process has found it in its memory; else NULL.
     * Async-signal-safe. */
    const hki_bulletin *(*bulletin)(const hki_board *, uint32_t rank);
    /* This rank waits, in the end for that one: blame finds its way along a chain of waiting. */
    void (*tell_wait)(hki_board *, uint32_t waiting_for, uint64_t now_us);
    /* Tells every rank why the communicator broke here; only the first failure report counts.
     * Returns true once each was told or is gone; repeated calls try harder. From the first call on
     * the buffers of calls are their callers' again. `is_death`: the report says that its culprit's
     * process has ended. */
    bool (*fail)(hki_board *, const hki_failure_report *, bool is_death);
    /* Does a rank still read what this one has in memory? Then it should not leave yet. */
    bool (*needed)(hki_board *);
    /* Says goodbye and frees the board, whose ports are closed. */
    void (*leave)(hki_board *);
    /* Returns a rank for which `leave` could discard data in flight, or UINT32_MAX. */
    uint32_t (*undelivered)(hki_board *);
    /* Queues a message for hki_transport.on_setup at rank. Messages arrive in order unless the rank
     * ends. Returns false if it cannot yet: retry after the next progress. */
    bool (*send_setup)(hki_board *, uint32_t rank, const uint8_t message[HKI_SETUP_BYTES]);
    /* Returns the flags above. Unlike `gone`, it sends and awaits nothing. Only HKI_IS_BLOCKED
     * depends on the time. */
    unsigned (*status)(hki_board *, uint32_t rank, uint64_t now_us);
    /* Returns at least the `overtaker` that rank had when it sent what has arrived from it. */
    uint64_t (*overtaker)(hki_board *, uint32_t rank);
    /* Dials rank if necessary, and returns whether a connection to it has ever been up. */
    bool (*connect)(hki_board *, uint32_t rank);
    /* Dials rank if necessary, and sends it this rank's last calls if the link is up. */
    void (*tell_calls)(hki_board *, uint32_t rank);
    /* Dials all ranks. Returns whether `leave` would reach each that is not gone or silent. */
    bool (*reaches_all)(hki_board *);
    /* Returns the shortest round trip of that connection, or 0 if it is unknown. */
    uint32_t (*round_trip_us)(hki_board *, uint32_t rank);
    /* If rank was dialed and never reached, writes "ADDRESS port N (ERROR). REMEDY" and returns
     * true. */
    bool (*explain_unconnected)(hki_board *, uint32_t rank, char text[HKI_DIAL_TEXT]);
} hki_board_ops;
struct hki_board {
    const hki_board_ops *ops;
    hki_bulletin *bulletin;         /* of this rank */
    const hki_transport *transport; /* moves the data to the same ranks */
    void *context;                  /* of that transport */
    bool withdraws; /* for `leave`: this rank has joined no successor of the communicator */
    bool has_erred; /* likewise: it withdraws because of an error */
};

static inline bool hki_board_has_ended(hki_board *remote, uint32_t rank)
{
    return remote->ops->status(remote, rank, 0) & HKI_HAS_ENDED;
}

static inline void hki_board_revoke(const hki_board *b)
{
    if (b->transport->revoke)
        b->transport->revoke(b->context, atomic_load(&b->bulletin->keeps_p2p));
}

#endif
