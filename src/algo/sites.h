/* SPDX-License-Identifier: Apache-2.0
 *
 * The phases of algorithms that know sites. Each block has a tree whose root is its owner. Its
 * levels are the sites, the hosts of each site, and the ranks of each host. Sums go up the tree and
 * results go down, so a block crosses each uplink once per phase (MagPIe: Kielmann et al., PPoPP
 * 1999).
 *
 * One rank of each host, and one host of each site, is a block's agent there. Agents differ between
 * blocks, which spreads the traffic over all links. Without sites, each host counts as one.
 *
 * One tree serves every operation, upwards or downwards. Its rounds between sites are pipeline
 * stages at any latency, so the uplinks stay busy while the sites sum. Limits: there is one
 * level of sites, and nothing paces to an uplink's rate; TCP and the pipeline's depth bound what
 * is in flight. */
#ifndef HKI_SITES_H
#define HKI_SITES_H

#include "algo/sum_tree.h"

/* The operations in which every site owns blocks. */
#define HKI_SITE_OPS                                                                               \
    (HKI_OP_BIT(HKI_ALL_REDUCE) | HKI_OP_BIT(HKI_ALL_GATHER) | HKI_OP_BIT(HKI_ALL_GATHER_V) |      \
     HKI_OP_BIT(HKI_REDUCE_SCATTER) | HKI_OP_BIT(HKI_REDUCE_SCATTER_V))

/* How the agents of the sites, and those of a site's hosts, are connected. */
typedef enum hki_tree_shape {
    HKI_STAR, /* each to the first: one round, and one rounding */
    HKI_CHAIN /* each to the one before: the chains of all blocks form a ring */
} hki_tree_shape;

/* Returns the sites by which the call may be planned, or NULL. Only declared ones may change the
 * bits of a result. */
const hki_layout *hki_sites_of(const hki_call *);
/* For .parts: a block for each site and each rank of the largest one, or fewer if they are short.
 */
uint32_t hki_sites_parts(const hki_call *);
/* Emits any operation of the algorithms `site_direct` and `site_ring`. */
void hki_sites_emit(hki_plan *, const hki_call *, hki_tree_shape);
/* Fills in the owner of each block of their all_reduce or reduce_scatter. */
void hki_sites_owners(const hki_call *, uint32_t blocks, hki_block_owner *);
/* Sends each block b of the output from owner[b] to all ranks. That changes no bit, so it also uses
 * sites that were only detected. */
void hki_sites_gather(hki_plan *, const hki_call *, const uint32_t *owner, hki_tree_shape);
/* Returns the host at `position` of a chain that begins at host `first`, and that leaves each site
 * only after its last host. */
uint32_t hki_sites_chain(const hki_call *, uint32_t hosts, uint32_t first, uint32_t position);

#endif
