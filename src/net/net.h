/* SPDX-License-Identifier: Apache-2.0
 *
 * What transports know of a communicator and its ranks.
 *
 * Transports carry two kinds of fixed-size records without reading them. A *failure report* says
 * why a communicator broke. A *call record* says which operation a rank has entered. The rooms
 * `task` and `failure` know their meaning. */
#ifndef HKI_NET_H
#define HKI_NET_H

#include "net/lane.h"
#include "net/segment.h"

#define HKI_ADDRESSES 16
#define HKI_SOCKETS 16    /* most TCP streams from one rank to another, for each channel */
#define HKI_HOST_STREAMS 4 /* with which a distant host starts, to all others together */
#define HKI_MAX_THREADS HKI_SOCKETS /* of one call; also the most parts on worker channels */
#define HKI_WORKER_CHANNELS (2 * HKI_MAX_THREADS) /* as many for each channel of collectives */
#define HKI_FRAGMENT_BYTES ((size_t)16 << 10)     /* of a message on each stream, at least */
#define HKI_DIAL_TEXT 304 /* bytes that explain why a rank cannot be connected to */
#define HKI_BULK_CHANNEL 0 /* on high-latency links it is paced, and has the large collectives */
#define HKI_OVERTAKING_CHANNEL 2 /* rarely used: see task/overtaking.h */
#define HKI_WIRE_VERSION 8
#define HKI_SITE_BYTES 64
#define HKI_SETUP_BYTES 64 /* of a message by which a transport sets up its connections */

/* A rank's HOCKET_THREADS, HOCKET_THREAD_BYTES and HOCKET_SOCKETS. */
typedef struct hki_threads {
    uint8_t count, bytes_log2;
    bool is_auto : 1;
    uint8_t sockets : 7;
} hki_threads;

/* A host's link to the others. 0: not known. */
typedef struct hki_link_facts {
    uint32_t mb_per_s;
    uint32_t streams; /* of TCP, that it takes to fill it */
} hki_link_facts;

/* What a rank tells the others of itself when they meet. */
typedef struct hki_peer {
    char host[64];
    int32_t pid;
    uint32_t job_rank;       /* its hki_launcher_rank, or else as a framework counts */
    uint32_t bootstrap_rank; /* as its flight record counts */
    uint32_t process;        /* its rank at the bootstrap, which a shrink does not change */
    uint64_t host_key,
        token;        /* token: names the process's segment, proves that it is the one meant */
    uint64_t machine; /* as host_key, which may pretend */
    char bell[32];    /* its doorbell */
    uint8_t address[HKI_ADDRESSES][16]; /* to be tried in this order; zeros: no more */
    uint16_t port;                      /* of its transport between hosts; 0 = does not listen */
    uint32_t group; /* ranks of equal group share memory */
    uint32_t numa_node, l3; /* to which it was bound at bootstrap; UINT32_MAX: not known */
    uint32_t link;  /* of its host to others, in MB/s; 0: not known */
    uint32_t latency_ns; /* of that link; 0: not known */
    uint32_t round_trip_us; /* the longest that was measured for its host; 0: none */
    uint32_t root_round_trip_us; /* of its TCP connection to the bootstrap root; 0: it had none */
    uint32_t flags;         /* of hki_comm_set_bootstrap_flags */
    uint32_t hop;           /* its host's index in hki_peers.hop_ns */
    uint32_t site;          /* equal for the hosts that share an uplink */
    char site_name[HKI_SITE_BYTES]; /* empty unless HOCKET_SITE or Slurm gives one */
    uint32_t streams;    /* that it takes to fill that link; 0: not known */
    hki_link_facts initial; /* these two at creation, which is equal on all ranks */
    uint32_t cpus;       /* its share of its machine's */
    hki_threads threads;
    hki_view *view; /* its segment as seen here; NULL: no shared memory with it */
    uint64_t suspected_us; /* start of a silence that has been logged; 0: none */
    int32_t exit_status;   /* as hki_exit_status, once known */
    uint64_t warn_exit_us; /* when to warn that it may have crashed; 0: unset; UINT64_MAX: done */
} hki_peer;

/* Why a communicator broke. */
typedef struct hki_failure_report {
    int32_t status;
    uint32_t culprit;
    uint8_t body[504];
} hki_failure_report;
/* Which operation a rank has entered. */
typedef struct hki_call_record {
    uint64_t seq, fingerprint;
    uint8_t body[48];
} hki_call_record;
_Static_assert(sizeof(hki_failure_report) == 512 && sizeof(hki_call_record) == 64,
               "fixed-size records");

/* The shape of a communicator, equal on all ranks. */
typedef struct hki_shape {
    uint64_t uid; /* names the communicator */
    uint32_t ranks, rank, channels, slots;
    size_t slot_bytes;
    uint32_t sockets;    /* each way between two ranks on different hosts; 0: hki_peer.streams */
    bool oversubscribed; /* on some host ranks outnumber CPUs */
    uint32_t latency_ns; /* one way, between its most distant hosts; 0: short, or not known */
    bool has_link_rates; /* hki_peer.link, once known, is reliable between its hosts */
    bool has_sites;      /* hki_peer.site divides its hosts into groups that share an uplink */
    bool has_workers;    /* worker channels may follow the others */
    uint32_t local_ranks; /* on the host of `rank` */
} hki_shape;

/* Returns for how many channels to reserve connections. The last one is always point-to-point. */
static inline uint32_t hki_usual_channels(const hki_shape *s)
{
    return s->channels - (s->channels > HKI_OVERTAKING_CHANNEL + 1);
}

/* Returns the number of TCP streams over which this rank stripes a message. 0 counts as 1. */
static inline uint32_t hki_streams(const hki_shape *shape, hki_peer *const *peers)
{
    return shape->sockets ? shape->sockets : peers[shape->rank]->streams;
}

#endif
