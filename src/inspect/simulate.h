/* SPDX-License-Identifier: Apache-2.0
 *
 * Simulates the ranks of one call. As in exec/exec.h, the data is cut in chunks such that no
 * message exceeds a slot, and two chunks are under way at a time. Each of them goes through the
 * schedule in order. There is room for all messages, and each link has one message at a time. */
#ifndef HKI_SIMULATE_H
#define HKI_SIMULATE_H

#include "inspect/schedule.h"

#include <hocket/unstable/locality.h>

enum { HKI_SIMULATE_MOST = 1 << 27 /* messages one by one: about a minute */ };

/* HK_NO_MEMORY, or HK_UNSUPPORTED: *why is a static text then. The uplinks are those of the
 * layout's sites, and have no defaults. */
hk_status hki_simulate(const hki_schedules *, const hki_layout *, const hk_tool_cluster *,
                       const hk_tool_uplinks *, hk_tool_simulation *, const char **why);

#endif
