/* SPDX-License-Identifier: Apache-2.0
 * Maps the files that `hocket run` shares with its ranks: activity records and segment headers. */
#include "engine/process.h"

#include "os/advise.h"
#include "os/os.h"

#include <stdlib.h>

static struct {
    hki_launcher_record *launcher, *records; /* of this process, of all */
    size_t nrecords;
    uint8_t *heads;    /* a page for the segment of each of these processes; NULL: there are none */
    uint64_t heads_id; /* of that file */
} process;

/* The descriptor of a file that the launcher shares with its ranks, or -1. In a process that merely
 * inherited the variable, its number can be any other file's. */
static int inherited(const char *variable, const char *name)
{
    const char *number = hki_env(variable);
    const int fd = number ? (int)strtol(number, NULL, 10) : -1;
    return fd >= 0 && hki_memfd_is(fd, name) ? fd : -1;
}

enum { LAUNCHER_PID, LAUNCHER_FD, JOB_RANK };

static uint32_t status_field(int field)
{
    const char *text = hki_env("HOCKET_STATUS_FILE");
    while (text && field-- && (text = strchr(text, ':')))
        text++;
    return text ? (uint32_t)strtoul(text, NULL, 10) : HK_STATUS_NO_RANK;
}

uint32_t hki_launcher_rank(void) { return status_field(JOB_RANK); }

/* One file has a record for each rank, the other one a page. */
static void map_launcher(void)
{
    const char *slot = hki_env("HOCKET_ACTIVITY_SLOT"), *number = hki_env("HOCKET_ACTIVITY_FD");
    if (!number) return;
    const int activity = inherited("HOCKET_ACTIVITY_FD", "hocket-activity"),
              heads = inherited("HOCKET_HEADS_FD", "hocket-heads");
    size_t bytes = 0;
    const uint32_t theirs = (uint32_t)strtoul(number, NULL, 10);
    /* Wrappers such as Python's subprocess close inherited descriptors. */
    const int fd = activity >= 0 ? activity
                                 : hki_open_descriptor_of(status_field(LAUNCHER_PID), theirs,
                                                          "/memfd:hocket-activity");
    if (fd < 0) return;
    hki_launcher_record *records = hki_map_shared_if_sealed(fd, SIZE_MAX, &bytes);
    if (activity < 0) hki_close(fd);
    const size_t n = bytes / sizeof *records, at = slot ? strtoul(slot, NULL, 10) : n;
    if (!records || at >= n) {
        hki_unmap(records, bytes);
        return;
    }
    process.records = records;
    process.nrecords = n;
    process.launcher = &records[at];
    if (heads < 0) return;
    process.heads = hki_map_shared_if_sealed(heads, SIZE_MAX, &bytes);
    process.heads_id = hki_inode(heads);
    if (process.heads && bytes == n * hki_page()) {
        hki_populate(process.heads, bytes, false);
        return;
    }
    hki_unmap(process.heads, bytes);
    process.heads = NULL;
}

hki_launcher_record *hki_launcher(void)
{
    hki_lock_take(&hki_process.lock);
    if (!process.launcher) map_launcher();
    hki_launcher_record *record = process.launcher;
    hki_lock_give(&hki_process.lock);
    return record;
}

int32_t hki_launcher_end(int32_t pid)
{
    if (!hki_launcher()) return 0;
    for (size_t i = 0; i < process.nrecords; i++)
        if (atomic_load(&process.records[i].pid) == pid)
            return atomic_load(&process.records[i].end);
    return 0;
}

/* Others may exclude this process before it has seen its join succeed. */
void hki_launcher_set_joining(uint64_t token)
{
    hki_launcher_record *own = hki_launcher();
    if (!own) return;
    atomic_store(&own->member, 0U);
    atomic_store(&own->excluded, 0U);
    atomic_store(&own->token, token);
}

void hki_launcher_set_member(void)
{
    hki_launcher_record *own = hki_launcher();
    if (own) atomic_store(&own->member, 1U);
}

void hki_launcher_set_excluded(uint64_t token)
{
    if (!hki_launcher()) return;
    for (size_t i = 0; i < process.nrecords; i++)
        if (atomic_load(&process.records[i].token) == token)
            atomic_store(&process.records[i].excluded, 1U);
}

uint64_t hki_engine_heads(const hki_engine *e)
{
    return hki_launcher() && process.heads && !e->keeps_head ? process.heads_id : 0;
}

void hki_engine_place_head(hki_engine *e, bool together)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    const size_t at = (size_t)(process.launcher - process.records);
    if (e->keeps_head || e->moved_head) return;
    e->moved_head = together && !e->pollers &&
                    hki_segment_move_head(e->segment,
                                          hki_segment_head_of(process.heads + at * hki_page()));
    e->keeps_head = !e->moved_head;
}

/* The head of that segment, if it is in the launcher's file: probably behind the last one that was
 * asked for. */
hki_segment_head *hki_launcher_find_head(hki_engine *e, uint64_t token)
{
    for (size_t k = 0; process.heads && k < process.nrecords; k++) {
        e->next_head = (e->next_head + 1) % (uint32_t)process.nrecords;
        hki_segment_head *h = hki_segment_head_of(process.heads + e->next_head * hki_page());
        if (h->token == token) return h;
    }
    return NULL;
}
