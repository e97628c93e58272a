/* SPDX-License-Identifier: Apache-2.0
 *
 * Lets a direct algorithm sum in the order of another one, the call's reference. One rank gets all
 * operands of an element, so it can repeat the reductions that the reference spreads over the
 * ranks. The operands are the ranks' inputs, or the hosts' sums if both algorithms are by host.
 *
 * Measurements select only among algorithms with the same bits. The reference is the algorithm that
 * the rules give without measurements. One order for all algorithms would be simpler, but would
 * rule out rings and trees on a LAN. Limit: a call with a codec always takes the reference, because
 * the owner of a part does not quantize its own contribution.
 *
 * A group on one host uses this to sum in the order of its model (plan/siblings.h). The reference
 * is then the choice for that layout, and the operands are always the ranks' inputs. */
#ifndef HKI_ORDER_H
#define HKI_ORDER_H

#include "algo/algo.h"

/* Returns whether the algorithm gives the bits of the call's reference, or there is none. */
bool hki_order_matches(const hki_algo *, const hki_call *);
/* Returns the reference's number of parts if their orders differ, and else 0. A vector must then be
 * cut at the same elements. */
uint32_t hki_order_parts(const hki_call *);
/* Returns whether the reference may sum by NUMA node or L3 group within a host. */
bool hki_order_is_nested(const hki_call *);
/* Does what hki_plan_reduce does, but in the reference's order. `src` has all operands, in the
 * order of their ranks or hosts. It may overwrite those in TEMP. */
void hki_order_reduce(hki_plan *, hki_slice dst, const hki_slice *src, uint32_t n);

#endif
