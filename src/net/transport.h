/* SPDX-License-Identifier: Apache-2.0
 *
 * A transport is a way for ranks to reach each other. It is one folder, src/net/NAME, with one
 * entry of this type. Nothing outside that folder names it.
 *
 * A process has one *end* of a transport: a listener and connections. A communicator has a board
 * (net/control/board.h) with ports (net/lane.h). The engine's lock is held in all functions, and none of
 * them waits. */
#ifndef HKI_TRANSPORT_H
#define HKI_TRANSPORT_H

#include "net/control/board.h"
#include "secure/job.h"

typedef enum hki_reach {
    HKI_WITHIN_HOST,  /* ranks whose processes see each other's segments */
    HKI_BETWEEN_HOSTS /* all ranks, also those of one host */
} hki_reach;

typedef struct hki_transport hki_transport;

/* What a process has of a transport. The first five are set by the engine. */
typedef struct hki_end {
    const hki_transport *transport;
    struct hki_end *next;
    bool here;     /* only for ranks on this machine */
    bool threads;  /* its ranks are threads of this process, which have no job */
    hki_job *jobs; /* whose ranks may connect to it; they stay their owners' */
    uint16_t port; /* where others find it: the ranks exchange it when they meet */
    bool paced;    /* something waits for the rate limit: ask again within a millisecond */
    bool news;     /* a rank has told its calls, or why it has failed: who reads this looks at it */
} hki_end;

/* What a transport may use for a communicator. All of it, but this struct itself, stays where it is
 * until the rank leaves. */
typedef struct hki_joining {
    hki_end *end; /* NULL if the transport has none */
    const hki_job *job; /* by which its ranks know each other; NULL: they are threads */
    const hki_shape *shape;
    hki_peer *const *peers;
    hki_segment *segment;   /* of this process */
    int bell;               /* to ring others with */
    hki_bulletin *bulletin; /* of this rank; a transport within a host has it in its own memory */
    uint64_t rate;          /* bytes per second that this process may send; 0: no limit */
    char *error;            /* 160 bytes: says "out of memory", unless `join` says more */
} hki_joining;

struct hki_transport {
    const char *name, *summary;
    const char *title; /* in a sentence: "shared memory" */
    hki_reach reach;
    int preference; /* the highest of a reach is used if HOCKET_TRANSPORT names none */

    /* ---- The end of a process; NULL: it needs none, which only a transport within a host can */
    /* Opens it; NULL with text. epoll: where descriptors are registered (data: a pointer to what
     * belongs to the end). token: names this process. here: for ranks on this machine alone. */
    hki_end *(*open)(int epoll, uint64_t token, bool here, char error[160]);
    /* Once every communicator has left. */
    void (*close)(hki_end *);
    /* In a forked child: closes its copies of the descriptors, which would hide the parent's death
     * from others. The end is not used any more. */
    void (*forked)(hki_end *);
    /* Tells connected peers that this process is about to exit cleanly. Optional; never waits. */
    void (*announce_exit)(hki_end *);
    /* Does what is possible now; true if anything moved. */
    bool (*progress)(hki_end *);

    /* What a communicator has of it. NULL without memory. */
    hki_board *(*join)(const hki_joining *);
};
extern const hki_transport *const hki_transports[]; /* NULL-terminated, generated */

/* HOCKET_TRANSPORT as a number: 0 is any, else the place in that list, from 1. Ranks compare it, so
 * their builds must have the same transports. */
const char *hki_transport_name(uint32_t wanted); /* "auto" for 0; NULL: none has that number */
/* The transport of that reach: the wanted one, or else the preferred. NULL: this build has none. */
const hki_transport *hki_transport_of(hki_reach, uint32_t wanted);
/* Do ranks use transports of that reach if they want this one? */
bool hki_transport_allowed(hki_reach, uint32_t wanted);

#endif
