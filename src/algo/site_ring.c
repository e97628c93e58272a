/* SPDX-License-Identifier: Apache-2.0
 *
 * On each host, around a ring of each site's hosts, and around a ring of sites. Every link and
 * every uplink has one sender, and carries each block once per phase, also if sites are uneven. */
#include "algo/sites.h"

static void emit(hki_plan *p, const hki_call *c) { hki_sites_emit(p, c, HKI_CHAIN); }

const hki_algo hki_algo_site_ring = {
    .name = "site_ring",
    .summary = "around a ring in each site, and a ring of sites: crosses each uplink once",
    .ops = HKI_SITE_OPS,
    .span = HKI_SPAN_ONE,
    .traits = HKI_BY_HOST | HKI_BY_SITE,
    .emit = emit,
    .parts = hki_sites_parts,
};
