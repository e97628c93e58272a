/* SPDX-License-Identifier: Apache-2.0
 *
 * A transport moves data between ranks through endpoints (net/lane.h). It is one folder,
 * src/net/NAME, that defines one hki_transport. Failure detection is not its job: see src/control.
 *
 * The engine's lock is held in all functions, and only `revoke` may wait.
 *
 * A new transport defines hki_transport_NAME, with a new `id` from the list below. Unless
 * HOCKET_TRANSPORT names one, hocket uses the highest `preference` for each `reach`. Fast paths
 * and zero-copy are optional. For HK_SCOPE_PEER, the endpoint needs `drop`. On invalid input,
 * fail the endpoint with HK_CORRUPT and the sender's rank. The conformance suite covers every
 * registered transport, and tests/fault/control_plane_test.c has a small, complete one. */
#ifndef HKI_TRANSPORT_H
#define HKI_TRANSPORT_H

#include "net/bulletin.h"
#include "secure/job.h"

typedef enum hki_reach {
    HKI_WITHIN_HOST,  /* ranks whose processes see each other's segments */
    HKI_BETWEEN_HOSTS /* all ranks, also those of one host */
} hki_reach;

/* Ranks exchange these numbers during bootstrap: never change or reuse one. */
enum { HKI_TRANSPORT_AUTO = 0, HKI_TRANSPORT_SHM = 1, HKI_TRANSPORT_TCP = 2, HKI_TRANSPORT_IB = 3 };

/* Advances items 0 and 1 on up to two threads until neither moves, as an hki_region does. The
 * caller holds the engine's lock, and is in no region. */
typedef struct hki_worker_pair {
    void (*run)(void *context, bool (*advance)(void *arg, uint32_t item), void *arg, bool has_work);
    void *context;
} hki_worker_pair;

/* The per-process context of the control plane or a transport. The engine sets `next` to `jobs`. */
typedef struct hki_end {
    hki_worker_pair workers; /* `run` is NULL if the owner has none to offer */
    const struct hki_end_ops *ops;
    struct hki_end *next;
    bool here;     /* only for ranks on this machine */
    bool threads;  /* its ranks are threads of this process, which have no job */
    hki_job *jobs; /* whose ranks may connect to it; they stay their owners' */
    struct hki_recorder *recorder; /* for status queries */
    uint16_t port; /* where others find it: the ranks exchange it when they meet */
    bool paced;    /* something waits for the rate limit: ask again within a millisecond */
    bool news;     /* a rank has told its calls, or why it has failed: who reads this looks at it */
    uint32_t mb_per_s, latency_ns; /* of its link, nominal; latency 0: links are probed instead */
} hki_end;

#define HKI_OFFER_BYTES 768

typedef struct hki_end_ops {
    /* Opens it; NULL with text. epoll: descriptors in this set wake a sleeping rank; a transport
     * registers them with data 0. token: names this process. rank: in its first communicator. here:
     * for ranks on this machine alone. */
    hki_end *(*open)(int epoll, uint64_t token, uint32_t rank, bool here, char error[160]);
    /* Once every communicator has left. */
    void (*close)(hki_end *);
    /* In a forked child: closes its copies of the descriptors, which would hide the parent's death
     * from others. The end is not used any more. */
    void (*forked)(hki_end *);
    /* Is called before a job is freed, whose communicators have left. Optional. */
    void (*forget_job)(hki_end *, const hki_job *);
    /* Tells connected peers that this process is about to exit cleanly. Optional; never waits. */
    void (*announce_exit)(hki_end *, uint8_t exit_code);
    /* Does what is possible now; true if anything moved. */
    bool (*progress)(hki_end *);
    /* Makes whatever happens from now on wake the epoll set. `progress` follows. Optional. */
    void (*prepare_to_sleep)(hki_end *);
    /* Optional, as a pair: describes the networks that this process can use, and then selects one
     * from the unchecked offers of all ranks of a bootstrap. */
    void (*offer)(hki_end *, uint8_t out[HKI_OFFER_BYTES]);
    bool (*select)(hki_end *, const uint8_t *offers, uint32_t ranks, uint32_t local_rank,
                   char error[160]);
} hki_end_ops;

/* In the order of HOCKET_LOSSLESS's choices. */
typedef enum hki_lossless { HKI_LOSSLESS_OFF, HKI_LOSSLESS_ON, HKI_LOSSLESS_AUTO } hki_lossless;

/* What a transport may use for a communicator. All of it, but this struct itself, stays where it is
 * until the rank leaves. */
typedef struct hki_joining {
    hki_end *end; /* NULL if the transport has none */
    const hki_job *job; /* by which its ranks know each other; NULL: they are threads */
    const hki_shape *shape;
    hki_peer *const *peers;
    hki_segment *segment;   /* of this process */
    int bell;               /* to ring others with */
    uint64_t rate;          /* bytes per second that this process may send; 0: no limit */
    bool encrypted;         /* data between hosts must be */
    hki_lossless lossless;
    struct hki_board *control; /* carries setup messages between hosts */
    char *error;            /* 160 bytes: says "out of memory", unless `join` says more */
    hk_status *status;      /* likewise HK_NO_MEMORY */
} hki_joining;

#define HKI_TRANSPORT_TEXT 384

/* A failure of the data path that the control plane cannot see. */
typedef struct hki_transport_error {
    hk_status status; /* HK_PEER_LOST with a text, or HK_CORRUPT */
    uint32_t culprit;
    char text[HKI_TRANSPORT_TEXT]; /* cause and remedy; of this rank itself, they follow its name */
} hki_transport_error;

typedef struct hki_transport {
    uint32_t id;
    const char *name, *summary;
    const char *title; /* in a sentence: "shared memory" */
    hki_reach reach;
    int preference; /* the highest of a reach is used if HOCKET_TRANSPORT names none */
    bool keeps_shm; /* if it is named, the hosts of a multi-host job still use shared memory */
    bool has_worker_channels; /* see hki_port_ops.connect; a transport within a host must */
    size_t slot_bytes; /* its default for HOCKET_SLOT_BYTES; 0: the general one */

    /* Returns this rank's endpoint of a channel, or NULL without memory. All below is optional. */
    hki_port *(*port)(void *context, uint32_t channel);
    const hki_end_ops *end; /* of a transport between hosts that has per-process state */
    /* Returns the per-communicator context, or NULL on failure. Shared memory and TCP have no
     * `join`: their context is the region or the connections that the control plane has opened. */
    void *(*join)(const hki_joining *);
    /* Frees the context, whose endpoints are closed. */
    void (*leave)(void *context);
    /* Ends all access to the callers' buffers, also by peers, once the communicator has failed.
     * With `keeps_p2p` the last channel stays in use. */
    void (*revoke)(void *context, bool keeps_p2p);

    /* Between hosts a goodbye can overtake data. These return true if: */
    bool (*undelivered)(void *context, uint32_t rank); /* `leave` could discard data for rank */
    bool (*dropped)(void *context, uint32_t rank);     /* data for rank was discarded */
    /* data from rank is in flight, or was consumed since the last call */
    bool (*receiving)(void *context, uint32_t rank);

    /* Gets a message of hki_board_ops.send_setup, and returns false if it is invalid. It may run
     * within any call of the control plane, so it must not make one. */
    bool (*on_setup)(void *context, uint32_t rank, const uint8_t message[HKI_SETUP_BYTES]);
    /* Returns true if the communicator must fail. Called periodically. */
    bool (*error)(void *context, uint64_t now_us, hki_transport_error *);
    /* Returns the bytes that it has sent from buffer to buffer. */
    uint64_t (*zero_copy_bytes)(void *context);
} hki_transport;
extern const hki_transport *const hki_transports[]; /* NULL-terminated, generated */

/* `wanted` is HOCKET_TRANSPORT as a transport id. */
const char *hki_transport_name(uint32_t wanted); /* "auto" for 0; NULL: none has that number */
/* The transport of that reach: the wanted one, or else the preferred. */
const hki_transport *hki_transport_of(hki_reach, uint32_t wanted);
/* Do ranks use transports of that reach if they want this one? */
bool hki_transport_allowed(hki_reach, uint32_t wanted);
/* Returns whether the ranks of a host share memory in a job that has several hosts, or only one. */
bool hki_transport_shares_memory(uint32_t wanted, bool several_hosts);

#endif
