/* SPDX-License-Identifier: Apache-2.0
 *
 * The phases of algorithms that know hosts: any number of ranks on each, in any order.
 *
 * Data has *rails*, and a rail has a share for each host. On every host one rank is the *agent* of
 * a rail. Only agents send to other hosts, and only to agents of the same rail. A hierarchical
 * all-reduce has four phases:
 *
 *     sum on each host      the agents get the sums of their host
 *     reduce between hosts  the agent on the host that owns a share gets the sum of all hosts
 *     gather between hosts  all agents of the rail get it
 *     spread on each host   the agents send it to the other ranks
 *
 * The flat algorithms are its extremes. If all ranks are on one host, the first and the last phase
 * do everything: `direct`. If each rank is a host of its own, the two others do: `ring`.
 *
 * On a single host, its NUMA nodes or else its L3 groups stand for hosts. Further levels nest: the
 * first and the last phase are then a reduce-scatter and an all-gather of the same kind, whose
 * hosts are the groups of the next level.
 *
 * A block of a rank belongs to this rank, and so does a part of a vector if all hosts have as many
 * ranks and shares are not halved. So reduce_scatter and all_gather give the bits of all_reduce.
 * Otherwise all hosts own equal shares of a vector, because each has one link, or shares by the
 * rates of their links.
 *
 * Hierarchical algorithms handle any placement. Falling back to a flat ring on uneven hosts
 * would multiply the traffic on the busiest link. Changing a rail's agent would deadlock with
 * two slots. Limits: one link per host is assumed, and agents on small hosts have several
 * partners.
 *
 * NUMA nodes and L3 groups nest inside the same phases. Each level adds a copy of 1/k of the
 * data for groups of k ranks, so groups below 4 are not used. Limit: a socket with several NUMA
 * nodes is not a level.
 *
 * Hosts with slower links own less of the vector. With H hosts, one that owns a fraction x of n
 * bytes sends (1 - x) n + (H-1) x n. For link rates B on one switch, the bound
 * T = n max(1 / min B, 2 (H-1) / sum B) is reached at x = (T B / n - 1) / (H-2).
 * `hierarchical_direct` uses these shares, in 24ths of an equal share. It halves long shares, so
 * that results of one half return while the other is sent. */
#ifndef HKI_HOSTS_H
#define HKI_HOSTS_H

#include "algo/sum_tree.h"

typedef struct hki_hosts {
    const hki_call *call;
    const hki_layout *layout; /* NULL: each host has `size` consecutive ranks */
    uint32_t n, me;           /* hosts, and which one this rank is on */
    uint32_t size, place;     /* ranks of this host, and which of them this one is */
    uint32_t rails;
    bool by_rank;         /* block r belongs to rank r; else rail i has n blocks from i * n on */
    bool by_rate;         /* rail i has the shares of the layout instead; not with by_rank */
    bool whole_rails;     /* a message on a host has the shares of all hosts; not with by_rank */
    uint32_t *room;       /* the sum of block b is kept in TEMP, block room[b]. NULL: in OUT */
    bool reuses_room;     /* one block of TEMP serves all sums in turn. Each rank must be a host */
    /* If nested: the hosts are the layout's groups from `base` on, and divide this rank's host in
     * `outer`. The i-th rank of that host owns what rail outer_rail + i has in outer_row. */
    const struct hki_hosts *outer;
    uint32_t base, outer_row, outer_rail;
} hki_hosts;

/* The call's layout. If it has none, as many hosts as each has ranks, if possible: nothing is wrong
 * by it. */
hki_hosts hki_hosts_of(const hki_call *);
/* The same, but where links differ, hosts own shares of a vector that make all links finish at the
 * same time. For phases in which hosts send directly to each other. */
hki_hosts hki_hosts_by_rate(const hki_call *);
/* Returns whether it does so. It does not if that would change the bits of the call's reference. */
bool hki_hosts_share_by_rate(const hki_call *);
hki_hosts hki_hosts_together(const hki_call *); /* all ranks on one host */
hki_hosts hki_hosts_apart(const hki_call *);    /* each rank on a host of its own */
/* For direct algorithms: together, or apart if ranks are on several hosts and more than there are
 * slots. Apart, messages are kept as they arrive. Together, most ranks would wait for a slot. */
hki_hosts hki_hosts_flat(const hki_call *);
/* Rows of consecutive ranks stand for hosts: about as many rows as each has ranks. */
hki_hosts hki_hosts_rows(const hki_call *);

/* For .parts, from which the number of rails follows: a share of each rail for each host; the same
 * for long vectors; the same by rate; the same for rows; a rail as a whole. Each chunk of a long
 * vector has work on hosts before and after that between them, during which links are idle. With
 * more rails chunks are larger and fewer. */
uint32_t hki_hosts_parts(const hki_call *);
uint32_t hki_hosts_parts_of_long(const hki_call *);
uint32_t hki_hosts_parts_by_rate(const hki_call *);
uint32_t hki_hosts_parts_of_rows(const hki_call *);
uint32_t hki_hosts_rails(const hki_call *);
/* 2 if the shares by rate of a vector are long and all links alike: each share is then cut in two,
 * else 1. While the sums of the second half travel, the results of the first one return. */
uint32_t hki_hosts_halves(const hki_call *);
/* For .fan_in: of direct sums on hki_hosts_of, hki_hosts_flat and hki_hosts_rows, and of
 * sums that nest. */
uint32_t hki_hosts_fan_in(const hki_call *);
uint32_t hki_hosts_fan_in_flat(const hki_call *);
uint32_t hki_hosts_fan_in_rows(const hki_call *);
uint32_t hki_hosts_fan_in_levels(const hki_call *);
/* The i-th rank of host h, and the one that is the agent of a rail there. */
uint32_t hki_hosts_rank(const hki_hosts *, uint32_t h, uint32_t i);
uint32_t hki_hosts_agent(const hki_hosts *, uint32_t h, uint32_t rail);
/* Finds the hosts before and after this one in a chain that begins at the root's host, and ends
 * there. Returns that host. */
uint32_t hki_hosts_neighbors(const hki_hosts *, uint32_t *before, uint32_t *after);

/* Fills in the owner of each block of hierarchical_direct. */
void hki_hosts_owners(const hki_call *, hki_block_owner *);

/* What hki_hosts_emit costs on hki_hosts_of if all hosts have as many ranks and all blocks are
 * equally long; otherwise it has no rounds. */
hki_cost hki_hosts_cost(const hki_call *, bool by_ring);

/* Emits the phases of an all_reduce, the first two of a reduce_scatter, or the last two of an
 * all_gather. By a ring, each link has one sender at a time, and n - 1 rounds are needed. Directly,
 * it is one round, and the sum is one reduction over all hosts. */
void hki_hosts_emit(hki_plan *, hki_hosts, bool by_ring);

/* ---- Single phases. A sum that nests rounds more than once, and not in rank order. */
void hki_hosts_sum(hki_plan *, const hki_hosts *, bool nests);
void hki_hosts_gather_by_circulant(hki_plan *, const hki_hosts *);
void hki_hosts_spread(hki_plan *, const hki_hosts *);
/* Sends a slice from `source` to the other ranks of its host, once into each group. */
void hki_hosts_broadcast(hki_plan *, const hki_hosts *, uint32_t source, hki_slice);

#endif
