/* SPDX-License-Identifier: Apache-2.0
 *
 * The routes of a communicator: which transport reaches each of its ranks. Ranks that share memory
 * with this one are *local* and reached by the transport within a host; all others, if there are
 * any, by the one between hosts. A port for each channel combines both.
 *
 * The engine's lock is held in all functions. */
#ifndef HKI_ROUTES_H
#define HKI_ROUTES_H

#include "net/board.h"

#define HKI_PORTS (4 + HKI_WORKER_CHANNELS) /* the most channels of a communicator */

typedef struct hki_routes {
    hki_shape shape;
    hki_peer **peers;          /* by rank */
    hki_board *local;          /* reaches this rank too */
    hki_board *remote;         /* NULL: all ranks are local */
    hki_bulletin *bulletin;    /* where this rank publishes what it does */
    hki_port *port[HKI_PORTS]; /* by channel, to all ranks */
    hki_port *local_port[HKI_PORTS], *remote_port[HKI_PORTS];
    uint32_t *job_ranks; /* with the name, from hki_name_group; may be NULL */
    char group_name[24];
} hki_routes;

/* Returns the number by which the user knows a rank. Any other value stays as it is. */
static inline uint32_t hki_routes_job_rank(const hki_routes *routes, uint32_t rank)
{
    return routes->job_ranks && rank < routes->shape.ranks ? routes->job_ranks[rank] : rank;
}

/* Is any rank not local? Equal on all ranks; needs `shape` and `peers` alone. */
bool hki_routes_leave_host(const hki_routes *);
/* These two open a channel, or only its endpoint between hosts, unless that is open. They return
 * false without memory, and may be repeated. */
bool hki_routes_open_channel(hki_routes *, uint32_t channel);
bool hki_routes_open_remote(hki_routes *, uint32_t channel);
/* Does hki_port_ops.connect for an open worker channel. */
hki_go hki_routes_connect_worker(const hki_routes *, uint32_t channel, uint32_t rank);
/* The transports that reach others, in words: "shared memory and TCP". */
void hki_routes_text(const hki_routes *, char out[64]);
/* Closes the ports, and leaves the ranks on other hosts. May wait a moment for the goodbyes to
 * leave. What the ports have counted is lost. */
void hki_routes_close(hki_routes *);
/* Does a rank still read what this one has in memory? Then they should not be freed yet. */
bool hki_routes_needed(const hki_routes *);
/* After hki_routes_close. The peers stay the caller's. */
void hki_routes_free(hki_routes *);

static inline bool hki_routes_local(const hki_routes *r, uint32_t rank)
{
    HKI_DEBUG_ASSERT(rank < r->shape.ranks);
    return r->peers[rank]->group == r->peers[r->shape.rank]->group;
}
/* Where that rank publishes what it does. */
static inline hki_board *hki_routes_board(const hki_routes *r, uint32_t rank)
{
    return hki_routes_local(r, rank) ? r->local : r->remote;
}

/* These query the control plane about one rank, as hki_board_ops says. since_us may be NULL. */
static inline hk_status hki_peer_gone(const hki_routes *r, uint32_t rank, uint64_t now_us)
{
    hki_board *b = hki_routes_board(r, rank);
    return b->ops->gone(b, rank, now_us);
}
static inline hki_presence hki_peer_state(const hki_routes *r, uint32_t rank, uint64_t now_us,
                                          uint64_t *since_us)
{
    hki_board *b = hki_routes_board(r, rank);
    return b->ops->presence(b, rank, now_us, since_us ? since_us : &(uint64_t){0});
}
static inline unsigned hki_peer_status(const hki_routes *r, uint32_t rank, uint64_t now_us)
{
    hki_board *b = hki_routes_board(r, rank);
    return b->ops->status ? b->ops->status(b, rank, now_us) : 0;
}
static inline bool hki_peer_calls(const hki_routes *r, uint32_t rank, uint64_t *entered,
                                  uint64_t *finished)
{
    hki_board *b = hki_routes_board(r, rank);
    return b->ops->calls(b, rank, entered, finished);
}
static inline uint64_t hki_peer_waits(const hki_routes *r, uint32_t rank, uint64_t now_us,
                                      uint32_t *waiting_for)
{
    hki_board *b = hki_routes_board(r, rank);
    return b->ops->waits(b, rank, now_us, waiting_for);
}

static inline uint64_t hki_peer_overtaker(const hki_routes *r, uint32_t rank)
{
    hki_board *b = hki_routes_board(r, rank);
    if (b->ops->overtaker) return b->ops->overtaker(b, rank);
    const hki_bulletin *its = b->ops->bulletin(b, rank);
    return its ? atomic_load(&its->overtaker) : 0;
}

/* These ask all boards, as hki_board_ops says. */
bool hki_routes_fail(const hki_routes *, const hki_failure_report *, bool is_death);
bool hki_routes_failed(const hki_routes *, hki_failure_report *, uint64_t now_us);
bool hki_routes_alarmed(const hki_routes *);

/* Ends all access to the callers' buffers, and shows the ranks of this host that this one has left.
 * Those on other hosts learn it from hki_routes_close. */
void hki_routes_leave(const hki_routes *);

/* Returns true if the transport between hosts has failed. */
bool hki_routes_error(const hki_routes *, uint64_t now_us, hki_transport_error *);
/* Returns a rank whose host has not acknowledged all that this rank sent it, or UINT32_MAX. */
uint32_t hki_routes_undelivered(const hki_routes *);
/* Returns a remote rank for which messages are still queued in this process, or UINT32_MAX. */
uint32_t hki_routes_queued_for(const hki_routes *);
/* Adds up what the ports have moved. */
void hki_routes_stats(const hki_routes *, hk_stats_t *);

#endif
