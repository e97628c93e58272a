/* SPDX-License-Identifier: Apache-2.0
 *
 * What ranks publish about themselves: the calls that they entered, a failure, for whom they wait.
 *
 * Each rank of a communicator has one *bulletin* in memory. Only its owner writes there, with the
 * engine's lock held. Others read it without a lock: it may be in the middle of a change, or false.
 *
 * A *board* is what a communicator has of a transport (net/transport.h). On it a rank reads what
 * the others publish: within a host in their memory, between hosts as they send it. */
#ifndef HKI_BOARD_H
#define HKI_BOARD_H

#include "net/net.h"

#include <stdatomic.h>

#define HKI_RECORDS 32
#define HKI_TRIED 128
#define HKI_KNOWN 8 /* calls of a rank, the last ones, that reach ranks on other hosts */

/* LEFT: it has left while others stay. Its memory remains for them. */
enum { HKI_RANK_LIVE = 1, HKI_RANK_FAILED, HKI_RANK_LEFT };

/* What has become of a rank. */
typedef enum hki_presence {
    HKI_PRESENT,      /* nothing is known to be wrong with it */
    HKI_DIED,         /* its process has ended */
    HKI_REFUSES,      /* nobody listens at its port any more */
    HKI_DISCONNECTED, /* the connection to it broke, but its process lives */
    HKI_EXITED,       /* its process has announced a clean exit */
    HKI_STOPPED,      /* its process stands still */
    HKI_UNREACHABLE   /* its host does not answer */
} hki_presence;

/* What a rank is doing, for reports about it: a hint. Laid out as the beginning of
 * hk_tool_activity. */
typedef struct hki_activity {
    _Atomic uint64_t seq, finished; /* operations entered, finished */
    _Atomic uint64_t count, bytes;  /* of the operation */
    _Atomic uint32_t op, dtype;
    _Atomic uint32_t step, steps;
    _Atomic uint32_t waiting_for; /* a rank, UINT32_MAX none */
    _Atomic uint32_t state;       /* 0 outside the library, 1 running, 2 waiting */
    _Atomic uint64_t since_us;    /* CLOCK_MONOTONIC when this operation was entered */
    _Atomic uint64_t checked_us;  /* when a wait was last looked after */
    _Atomic uint64_t unreachable; /* bit r: rank r, of the first 64, does not answer this one */
    _Atomic uint16_t ways[24];    /* by operation: how payload is to travel (task/ways.c) */
} hki_activity;
_Static_assert(sizeof(hki_activity) == 128, "fixed size");

/* Of a failure report that another rank wrote: can it be true? */
static inline bool hki_failure_report_valid(const hki_failure_report *n, uint32_t ranks)
{
    return n->status >= HK_CORRUPT && n->status <= HK_TIMEOUT && n->culprit < ranks;
}

typedef struct hki_bulletin {
    _Atomic uint64_t uid; /* of the communicator; anything else: the owner has left, and the memory
                             is another's */
    _Atomic uint32_t
        state; /* on a line that rarely changes: others look at it before each operation */
    _Atomic uint32_t sends; /* the owner has used hk_send or hk_recv: there may be messages */
    _Alignas(HKI_LINE) _Atomic uint32_t putting;          /* the owner is using memory of another */
    _Alignas(HKI_LINE) hki_failure_report failure_report; /* valid once state is HKI_RANK_FAILED */
    _Alignas(HKI_LINE) hki_activity activity;
    _Atomic uint64_t tried[HKI_TRIED];           /* how long payload took each way (task/ways.c) */
    _Alignas(HKI_LINE) _Atomic uint64_t entered; /* last sequence in records[] */
    _Alignas(HKI_LINE) hki_call_record
        records[HKI_RECORDS]; /* records[seq % HKI_RECORDS], valid up to `entered` */
} hki_bulletin;

/* Only the owner calls the first two. Zeroed memory becomes the bulletin of a rank of that
 * communicator. */
void hki_bulletin_open(hki_bulletin *, uint64_t uid);
/* This rank has entered call `seq`, later than any before: a record of it, of which the first
 * `words` of its body. */
void hki_bulletin_enter(hki_bulletin *, uint64_t seq, uint64_t fingerprint, const uint64_t *body,
                        size_t words);
/* The call `seq` of its rank, if that has entered it and it is not too long ago. */
bool hki_bulletin_entered(hki_bulletin *, uint64_t uid, uint64_t seq, hki_call_record *);

/* Only `undelivered` is optional. The engine's lock is held in all but `bulletin`. None waits, but
 * `fail` and `leave` for a moment.
 * Calls and whom a rank waits for are what it said: they are not validated. */
typedef struct hki_board hki_board;
typedef struct hki_board_ops {
    /* This rank's end of a channel. NULL without memory. To be closed before the rank leaves. */
    hki_port *(*port)(hki_board *, uint32_t channel);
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
     * the buffers of calls are their callers' again. */
    bool (*fail)(hki_board *, const hki_failure_report *);
    /* Does a rank still read what this one has in memory? Then it should not leave yet. */
    bool (*needed)(hki_board *);
    /* Says goodbye and frees the board, whose ports are closed. */
    void (*leave)(hki_board *);
    /* Returns a rank for which `leave` could discard data in flight, or UINT32_MAX. NULL if the
     * transport buffers nothing beyond its ports. */
    uint32_t (*undelivered)(hki_board *);
} hki_board_ops;
struct hki_board {
    const hki_board_ops *ops;
    hki_bulletin *bulletin;                /* of this rank */
    const struct hki_transport *transport; /* set by who joined (net/routes.c) */
};

#endif
