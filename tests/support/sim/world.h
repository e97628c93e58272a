/* SPDX-License-Identifier: Apache-2.0
 *
 * Ranks in a simulated world: the production code of tasks, plans, matching and failure detection
 * over the lanes and in the virtual time of sim.h. Delays, stalls and deaths are planned there,
 * with `world->sim`. One seed is one history, whose transcript reads like the protocol:
 *
 *     0       send #1 f32[2] to rank 1 tag 7
 *     0 -> 1  eager #1 tag 7 f32[2], 8 bytes with it
 *     1       recv #1 f32[2] from rank 0 tag 7
 *     1 -> 0  grant @1
 *     1       recv #1: ok
 *     0       send #1: ok
 *
 * #n is a rank's n-th send or receive, and @n the ordinal of an announcement between two ranks. */
#ifndef HKI_WORLD_H
#define HKI_WORLD_H

#include "failure/failure.h"
#include "sim/sim.h"

#define HKI_WORLD_RANKS 8

typedef struct hki_world hki_world;

/* It stays until the world closes. */
typedef struct hki_world_call {
    struct hki_world_call *next;
    hki_world *world;
    hki_signature signature;
    uint32_t rank;
    uint64_t number; /* among the collectives of its rank, or among the others; from 1 */
    int source;      /* of a receive that has matched */
    bool over;
    hk_status status; /* once it is over */
} hki_world_call;

typedef struct hki_world_rank {
    hki_board board, remote; /* to ranks of this host, and of others */
    hki_world *world;
    hki_bulletin bulletin;
    hki_engine engine; /* its own: without memory, sockets or a thread */
    hki_routes routes;
    hki_tasks tasks;
    hki_failure failure;
    uint64_t next_check_us;
    uint64_t dead; /* bit r: rank r, whose death this one has noticed */
    uint32_t turn; /* whom it looks after next */
    bool leaving, left;
    uint32_t told_wait_for; /* to other hosts, and when */
    uint64_t told_wait_us;
    uint64_t leave_by_us;
} hki_world_rank;

struct hki_world {
    hki_sim *sim;
    uint32_t ranks;
    hki_world_rank rank[HKI_WORLD_RANKS];
    hki_peer peer[HKI_WORLD_RANKS], *peers[HKI_WORLD_RANKS];
    hki_layout *layout; /* NULL: all are on one host */
    /* Since cut_us nothing passes between the ranks of `island`, a bit each, and the others. What
     * each side knows of the other is what was published, and who was dead, by then. */
    uint64_t island, cut_us, dead;
    hki_bulletin published[HKI_WORLD_RANKS];
    hki_world_call *calls; /* the last one first */
    /* May be set as long as nothing has been called: who hears of the end of each call, in no
     * virtual time; how often a rank that waits looks after the others; does each line of the
     * transcript begin with the time? */
    void (*over)(const hki_world_call *);
    uint64_t check_us;
    bool timed;
    char *transcript;
    size_t transcript_bytes, transcript_room;
};

/* params->transcript_bytes is the room for the transcript here. false without memory; to be closed
 * in any case. */
bool hki_world_open(hki_world *, const hki_sim_params *);
void hki_world_close(hki_world *);

/* As long as nothing has been called: each rank is on the host of that number. Before, all are on
 * one. false without memory. */
bool hki_world_spread(hki_world *, const uint32_t *host);
/* Sets HOCKET_EAGER_LIMIT on all ranks, before their first call. */
void hki_world_set_eager_limit(hki_world *, size_t bytes);
/* Then gives each rank its own host, and sends and receives the protocols of a round trip of 2 ms.
 * The simulated delay does not change. false without memory. */
bool hki_world_set_high_latency(hki_world *, uint32_t mb_per_s);
/* Cuts the network between those hosts, one bit for each of their ranks, and the others; once. */
void hki_world_cut(hki_world *, uint64_t island);

/* Rank call->rank makes that collective call now, by the forced algorithm or (NULL) by the one that
 * is chosen. blocks: it calls nothing else until the call is over. NULL without memory. */
const hki_world_call *hki_world_collect(hki_world *, const hki_call *call, const hki_algo *forced,
                                        bool blocks, const void *in, void *out);
/* Rank `rank` sends `in`, or receives into `out`, now. The signature's op, dtype, count, root (the
 * peer) and tag say what. NULL without memory. */
const hki_world_call *hki_world_issue(hki_world *, uint32_t rank, hki_signature, const void *in,
                                      void *out);
/* The rank destroys its communicator: it leaves once its calls are over and the others have taken
 * what it sent. It calls nothing any more. */
void hki_world_leave(hki_world *, uint32_t rank);
/* The rank aborts the communicator. */
void hki_world_abort(hki_world *, uint32_t rank);
/* Time passes. */
void hki_world_run(hki_world *, uint64_t us);

#endif
