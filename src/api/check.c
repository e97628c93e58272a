/* SPDX-License-Identifier: Apache-2.0 */
#include "api/check.h"

hk_status hki_outside_group(hk_comm *comm, const char *call)
{
    hki_lock_take(&comm->engine->lock);
    const bool inside = *hki_group_at(comm) != NULL;
    hki_lock_give(&comm->engine->lock);
    return inside ? hki_error(comm, HK_INVALID,
                              "%s cannot be called between hk_group_start and hk_group_end: end "
                              "the group first",
                              call)
                  : HK_OK;
}
