/* SPDX-License-Identifier: Apache-2.0
 * Lets tools probe the links at a time of their choice. */
#include "comm/link_update.h"

#include <hocket/unstable/bootstrap.h>

void hk_tool_links_measure(hk_comm *comm, int again)
{
    if (!hki_comm_usable(comm)) hki_link_update_now(comm, comm->settings.timeout_us, again);
}
