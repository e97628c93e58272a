/* SPDX-License-Identifier: Apache-2.0
 *
 * The status table: what this process does on each of its communicators. The launcher and
 * hk_comm_dump both read it; hocket/unstable/status.h has the layout.
 *
 * The table lies in the launcher's file, or else in the engine's segment. A communicator owns its
 * entry and writes it under the engine's lock. Any thread may call the functions. */
#ifndef HKI_DIAG_STATUS_H
#define HKI_DIAG_STATUS_H

#include "base/base.h"

#include <hocket/unstable/status.h>

#define HKI_STATUS_SET(entry, field, value)                                                        \
    __atomic_store_n(&(entry)->field, value, __ATOMIC_RELAXED)

/* Where other processes find a table. */
typedef struct hki_status_location {
    uint64_t inode; /* of the launcher's file; 0: the table is in its owner's segment */
    uint64_t offset;
    int32_t fd; /* the owner's descriptor of the launcher's file */
    uint32_t capacity;
} hki_status_location;

typedef struct hki_status_ref {
    hk_status_entry *entries; /* NULL: not mapped in this process */
    hki_status_location location;
} hki_status_ref;

/* Returns this process's rank in the launcher's job, or HK_STATUS_NO_RANK. */
uint32_t hki_status_job_rank(void);
/* Returns this process's table in the launcher's file, or an empty one. */
hki_status_ref hki_status_launcher_table(void);
/* Makes a forked child claim a table of its own. */
void hki_status_after_fork(void);

/* Claims an entry until its `open` is cleared. Returns NULL if the table is full. */
hk_status_entry *hki_status_claim(const hki_status_ref *);
/* Copies an entry that another thread may access. */
void hki_status_copy(hk_status_entry *to, const hk_status_entry *from);

/* Reads the status of `rank` in communicator `uid` from a table of process `pid`. If the rank is
 * idle there but busy on another communicator, reads that entry. Returns false if there is none.
 * The location is untrusted unless the table is mapped. Async-signal-safe. */
bool hki_status_find(const hki_status_ref *, int32_t pid, int segment_fd, uint64_t uid,
                     uint32_t rank, hk_status_entry *out);

#endif
