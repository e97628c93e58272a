/* SPDX-License-Identifier: Apache-2.0 */
#include "tune/crossings.h"

#define BLOCK_ELEMS 65536 /* enough for every algorithm to cut a vector into all its parts */

uint64_t hki_crossings(const hki_algo *a, const hki_call *given, bool declares_sites)
{
    const hki_layout *sites = given->layout->sites;
    const uint32_t hosts = sites->ranks;
    uint32_t key[hosts];
    for (uint32_t h = 0; h < hosts; h++)
        key[h] = h;
    hki_layout *l = hki_layout_new(hosts, key);
    if (!l) return 0;
    hki_layout_set_sites(l, sites->host, declares_sites);
    hki_call c = {.op = given->op == HKI_REDUCE_SCATTER_V ? HKI_REDUCE_SCATTER : given->op,
                  .ranks = hosts,
                  .root = given->layout->host[given->root],
                  .dtype = given->dtype,
                  .red = given->red,
                  .layout = l,
                  .codec = given->codec};
    c.count = (size_t)BLOCK_ELEMS * (hki_ops[c.op].in.is == HKI_VECTOR ? hosts : 1);
    hki_plan plan = {0};
    uint64_t elems = 0;
    for (; c.rank < hosts && !hki_algo_plan(a, &c, &plan); c.rank++)
        elems += hki_plan_sent_to_other_sites(&plan);
    hki_plan_fini(&plan);
    hki_free(l);
    return c.rank == hosts ? elems : 0;
}
