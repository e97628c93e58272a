/* SPDX-License-Identifier: Apache-2.0
 * Memory and exit status of other processes. Any thread may call this. */
#ifndef HKI_PROCESS_H
#define HKI_PROCESS_H

#include "base/base.h"

/* Copies memory of another process to this one, and after it 8 bytes from mark_at: who knows what
 * is there can tell that it was that process. 0; -EPERM, -ENOSYS: it is not allowed; -ESRCH: there
 * is no such process; -EFAULT: it has no ordinary memory there. */
int hki_process_read(int pid, uint64_t at, void *to, size_t bytes, uint64_t mark_at,
                     uint64_t *mark);

typedef struct hki_process_facts {
    char name[16];
    int parent, group;
    bool is_stopped; /* by a signal or a debugger */
} hki_process_facts;
/* Returns zeros if there is no such process. */
hki_process_facts hki_process_facts_of(int pid);

/* Returns a descriptor that is readable once the process has ended, or -errno. Needs Linux 5.3. */
HKI_EXPORT int hki_pidfd_open(int pid);
/* Like hki_exit_status. From Linux 6.15 on, it also knows a process that has been reaped. */
HKI_EXPORT int32_t hki_pidfd_exit_status(int pidfd, int pid);
/* Returns the signal that this thread gets when its parent ends, or 0. */
int hki_parent_death_signal(void);
/* Makes the calling thread run sooner after a wakeup, with the same share of the CPU. It needs no
 * privilege, and has no effect before Linux 6.12. */
HKI_EXPORT void hki_shorten_time_slice(void);

#endif
