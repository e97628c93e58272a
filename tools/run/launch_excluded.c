/* SPDX-License-Identifier: Apache-2.0
 * --min-ranks: which ranks a shrink has excluded. The survivors on this machine write that into the
 * activity records. */
#include "launch.h"

bool launch_is_excluded(const launch_job *j, int i)
{
    return j->activity && j->activity[j->ranks[i].slot].excluded;
}

/* `member` is 0 for a replacement that has not joined, for the library of release 0.3, and behind a
 * wrapper that closes descriptors. */
int launch_check_failures(const launch_job *j)
{
    const launch_failure *first = NULL;
    for (int k = 0; j->activity && k < j->nfailures; k++) {
        const hk_tool_activity *a = &j->activity[j->failures[k].slot];
        if (!a->member || a->excluded) continue;
        if (!first || (j->activity[first->slot].suffers && !a->suffers)) first = &j->failures[k];
    }
    if (!first) return TOOL_OK;
    fprintf(stderr,
            "%s: rank %d (pid %d) failed, and no hk_comm_shrink excluded it: the job has failed, "
            "because no other rank took over its work\n",
            j->o->name, first->rank, (int)first->pid);
    return first->code;
}
