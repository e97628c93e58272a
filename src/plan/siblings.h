/* SPDX-License-Identifier: Apache-2.0
 *
 * Gives the groups of one size in a job the same order of summation. Under tensor parallelism such
 * siblings each reduce a replica of a parameter, and replicas that round differently drift apart.
 *
 * The order follows from a layout. So a group sums as if it had a common one, its model. No group
 * learns which others exist, so the model follows from the job's layout and the size alone. It is
 * the first of these:
 *
 * 1. The layout of a mesh dimension whose groups are all placed alike, and span several hosts. In a
 *    job on one host, they span NUMA nodes or L3 groups. The outermost dimension is tried first.
 * 2. A host for each rank. Large sums then go around a ring, as on Gloo. 16-bit ones are rounded at
 *    each rank there, so they avoid it where that costs little or groups within hosts are likely.
 * 3. In a job on one host, that host without groups.
 *
 * Limit: if two dimensions of one size both meet 1, each keeps its own layout. Their groups are no
 * siblings, and either would send up to four times as much in the order of the other.
 *
 * For example, on hosts aabbccdd, ranks 0 to 3 round as ranks 4 to 7 do, but not as 0, 2, 4 and
 * 6. A dimension within each host that spans its NUMA nodes or L3 groups keeps its layout too.
 * So does a group that renumbers all ranks, which has no siblings.
 *
 * In 2, f16 and bf16 take the ring only above 2 KiB per rank, in groups of five or more, and f16
 * averages never do. Nor do groups whose size is a power of two that divides each host's ranks,
 * since tensor parallelism within hosts would lose precision.
 *
 * A group that bootstraps by itself, such as a subgroup beside NCCL's default group, cannot see
 * the other hosts. It takes the ring if the launcher or PyTorch has more ranks. */
#ifndef HKI_SIBLINGS_H
#define HKI_SIBLINGS_H

#include "plan/layout.h"

/* Sets *model for the group with these ranks of `job`, or to NULL if `own` has that order already.
 * `job` is NULL if its layout is unknown. The caller frees the model with hki_free. Returns false
 * without memory. */
bool hki_siblings_model(const hki_layout *own, const hki_layout *job, const uint32_t *members,
                        hki_layout **model);

#endif
