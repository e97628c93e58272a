/* SPDX-License-Identifier: Apache-2.0
 *
 * On each host, directly between the hosts of a site, and directly between sites. A call pays the
 * delay between sites once, or twice for a barrier or an all-reduce in parts. A sum is rounded once
 * on each of these levels. */
#include "algo/sites.h"

static void emit(hki_plan *p, const hki_call *c) { hki_sites_emit(p, c, HKI_STAR); }

const hki_algo hki_algo_site_direct = {
    .name = "site_direct",
    .summary = "directly within each site, and between sites: crosses each uplink once",
    .ops = HKI_SITE_OPS | HKI_OP_BIT(HKI_BROADCAST) | HKI_OP_BIT(HKI_REDUCE) |
           HKI_OP_BIT(HKI_BARRIER),
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST | HKI_BY_SITE | HKI_REDUCES_PER_LEVEL | HKI_ENCODES,
    .emit = emit,
    .parts = hki_sites_parts,
};
