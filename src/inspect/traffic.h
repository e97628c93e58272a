/* SPDX-License-Identifier: Apache-2.0
 * Counts the bytes that cross sites, hosts, NUMA nodes and L3 groups. */
#ifndef HKI_TRAFFIC_H
#define HKI_TRAFFIC_H

#include "plan/layout.h"

#include <hocket/unstable/locality.h>

/* Adds a message from one rank to another. */
void hki_traffic_add(hk_tool_traffic *, const hki_layout *, uint32_t from, uint32_t to,
                     double bytes);

#endif
