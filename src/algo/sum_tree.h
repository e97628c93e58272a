/* SPDX-License-Identifier: Apache-2.0
 *
 * Describes how an algorithm with HKI_ENCODES sums, for an executor that does not run its plan.
 *
 * Each block goes up a tree. Level 0 has the ranks, and the last level one group of all ranks. The
 * hosts and the sites are levels between them, if the algorithm knows them and they divide
 * anything. In each group, one rank holds the block's sum. At the top, that is its owner. */
#ifndef HKI_SUM_TREE_H
#define HKI_SUM_TREE_H

#include "algo/algo.h"

typedef struct hki_sum_tree {
    const hki_call *call;
    uint32_t top; /* the last level, from 1 to 3 */
    /* level[l] divides the groups of level l into those of level l + 1. NULL at the top. */
    const hki_layout *level[3];
    bool starts_at_holder; /* a sum begins with its holder's operand, and not with the first */
} hki_sum_tree;

typedef struct hki_block_owner {
    uint32_t rank;
    uint32_t rail; /* selects the holders in the groups without that rank */
} hki_block_owner;

/* Returns the tree of a plan for all_reduce or reduce_scatter, which must outlive it. */
hki_sum_tree hki_sum_tree_of(const hki_algo *, const hki_plan *);
/* Fills in the owner of each block of that plan's input. */
void hki_sum_tree_owners(const hki_algo *, const hki_plan *, hki_block_owner *);

uint32_t hki_sum_tree_groups(const hki_sum_tree *, uint32_t level);
uint32_t hki_sum_tree_group(const hki_sum_tree *, uint32_t level, uint32_t rank);
/* Returns how many groups of the level below form this one. */
uint32_t hki_sum_tree_children(const hki_sum_tree *, uint32_t level, uint32_t group);
uint32_t hki_sum_tree_holder(const hki_sum_tree *, hki_block_owner, uint32_t level, uint32_t group);
/* Returns the rank that sends the i-th operand of a group's sum. */
uint32_t hki_sum_tree_operand(const hki_sum_tree *, hki_block_owner, uint32_t level, uint32_t group,
                              uint32_t i);

#endif
