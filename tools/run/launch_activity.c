/* SPDX-License-Identifier: Apache-2.0
 * Creates the files that the launcher shares with its ranks, and reads exclusions from them. */
#include "launch.h"

#include "os/disk.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

/* A file that ranks inherit. It is sealed so that a rank can tell it from whatever else may carry
 * that number, and can neither shrink nor grow it. -1: the kernel refuses. */
static int inherited(const char *name, size_t bytes)
{
    if (bytes > hki_file_size_limit()) return -1; /* no SIGXFSZ */
    const int fd = memfd_create(name, MFD_ALLOW_SEALING);
    if (fd >= 0 && !ftruncate(fd, (off_t)bytes) &&
        !fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL))
        return fd;
    if (fd >= 0) close(fd);
    return -1;
}

void launch_activity_open(launch_job *j)
{
    /* Other ranks still read a dead rank's slot, so each replacement gets a new one. */
    const size_t ranks = (size_t)j->o->ranks, slots = ranks + (size_t)j->o->max_respawns;
    const size_t bytes = slots * sizeof(hki_launcher_record);
    j->activity_fd = inherited("hocket-activity", bytes);
    if (j->activity_fd < 0) return;
    void *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, j->activity_fd, 0);
    if (p == MAP_FAILED) {
        close(j->activity_fd);
        return;
    }
    j->activity = p;
    j->heads_fd = inherited("hocket-heads", slots * (size_t)sysconf(_SC_PAGESIZE));
}

/* `member` is 0 for a replacement that has not joined, and behind a
 * wrapper that closes descriptors. */
int launch_check_failures(const launch_job *j)
{
    const launch_failure *first = NULL;
    for (int k = 0; j->activity && k < j->nfailures; k++) {
        const hki_launcher_record *a = &j->activity[j->failures[k].slot];
        /* Without a survivor here, only the admission of its replacement shows the shrink. */
        const int slot = j->ranks[j->failures[k].rank - j->first_rank].slot;
        const bool is_replaced = slot != j->failures[k].slot && j->activity[slot].member;
        if (!a->member || a->excluded || is_replaced) continue;
        if (!first || (j->activity[first->slot].suffers && !a->suffers)) first = &j->failures[k];
    }
    if (!first) return TOOL_OK;
    fprintf(stderr,
            "%s: rank %d (pid %d) failed, and no hk_comm_shrink excluded it: the job has failed, "
            "because no other rank took over its work\n",
            j->o->name, first->rank, (int)first->pid);
    return first->code;
}
