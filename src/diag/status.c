/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/status.h"

#include "os/memfd.h"
#include "os/os.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>

_Static_assert(sizeof(hk_status_entry) == 128, "a new layout needs a new HK_STATUS_VERSION");

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; /* for claims */
static hki_status_ref launcher_table;

enum { LAUNCHER_PID, LAUNCHER_FD, JOB_RANK, FIELDS };

static bool read_variable(uint32_t fields[FIELDS])
{
    const char *text = hki_env("HOCKET_STATUS_FILE");
    for (int i = 0; text && i < FIELDS; i++) {
        char *end;
        const unsigned long value = strtoul(text, &end, 10);
        if (end == text || value > INT32_MAX || *end != (i + 1 < FIELDS ? ':' : 0)) return false;
        fields[i] = (uint32_t)value;
        text = end + 1;
    }
    return text != NULL;
}

uint32_t hki_status_job_rank(void)
{
    uint32_t fields[FIELDS];
    return read_variable(fields) ? fields[JOB_RANK] : HK_STATUS_NO_RANK;
}

static void claim_launcher_table(void)
{
    uint32_t fields[FIELDS];
    if (!read_variable(fields)) return;
    int fd = (int)fields[LAUNCHER_FD];
    /* Wrappers such as Python's subprocess close inherited descriptors. */
    const bool reopen = !hki_memfd_is(fd, HK_STATUS_FILE);
    if (reopen) fd = hki_memfd_open(fields[LAUNCHER_PID], fields[LAUNCHER_FD], HK_STATUS_FILE);
    uint64_t offset;
    const uint64_t first = (uint64_t)fields[JOB_RANK] * HK_STATUS_TABLES_PER_RANK;
    hk_status_entry *entries = hki_memfd_claim(fd, HK_STATUS_TABLE_BYTES, first, &offset);
    if (!entries) {
        if (reopen) hki_close(fd);
        return;
    }
    for (size_t i = 0; i < HK_STATUS_ENTRIES && entries[i].version; i++)
        memset(&entries[i], 0, sizeof *entries); /* left by an earlier process */
    launcher_table = (hki_status_ref){entries, {hki_inode(fd), offset, fd, HK_STATUS_ENTRIES}};
}

hki_status_ref hki_status_launcher_table(void)
{
    pthread_mutex_lock(&lock);
    if (!launcher_table.entries) claim_launcher_table();
    const hki_status_ref table = launcher_table;
    pthread_mutex_unlock(&lock);
    return table;
}

void hki_status_after_fork(void)
{
    pthread_mutex_init(&lock, NULL);
    launcher_table = (hki_status_ref){0};
}

/* Spares the most recently used of the closed entries: it may hold the last operation. */
hk_status_entry *hki_status_claim(const hki_status_ref *table)
{
    hk_status_entry *entry = NULL;
    pthread_mutex_lock(&lock);
    for (uint32_t i = 0, seen = 0; i < table->location.capacity && seen < 2; i++) {
        hk_status_entry *candidate = &table->entries[i];
        if (__atomic_load_n(&candidate->open, __ATOMIC_ACQUIRE)) continue;
        if (!entry || candidate->order < entry->order) entry = candidate;
        seen++;
    }
    if (entry) hki_status_copy(entry, &(hk_status_entry){.version = HK_STATUS_VERSION, .open = 1});
    pthread_mutex_unlock(&lock);
    return entry;
}

void hki_status_copy(hk_status_entry *to, const hk_status_entry *from)
{
    typedef uint64_t __attribute__((may_alias)) status_word;
    for (size_t i = 0; i < sizeof *to / sizeof(status_word); i++) {
        const uint64_t word = __atomic_load_n((const status_word *)from + i, __ATOMIC_RELAXED);
        __atomic_store_n((status_word *)to + i, word, __ATOMIC_RELAXED);
    }
}

/* Returns false at the end of the table. */
static bool read_entry(const hki_status_ref *table, int fd, size_t i, hk_status_entry *out)
{
    if (i >= hki_min(table->location.capacity, HK_STATUS_ENTRIES)) return false;
    if (table->entries)
        hki_status_copy(out, &table->entries[i]);
    else if (!hki_memfd_read(fd, table->location.offset + i * sizeof *out, out, sizeof *out))
        return false;
    return out->version == HK_STATUS_VERSION;
}

bool hki_status_find(const hki_status_ref *table, int32_t pid, int segment_fd, uint64_t uid,
                     uint32_t rank, hk_status_entry *out)
{
    const hki_status_location *at = &table->location;
    const bool other_launcher = at->inode && at->inode != launcher_table.location.inode;
    int fd = at->inode ? launcher_table.location.fd : segment_fd;
    if (other_launcher) fd = hki_memfd_open((uint32_t)pid, (uint32_t)at->fd, "hocket-");
    bool found = false;
    for (size_t i = 0; !found && read_entry(table, fd, i, out); i++)
        found = out->uid == uid && out->rank == rank;
    hk_status_entry other;
    for (size_t i = 0; found && out->state == HK_STATUS_IDLE && read_entry(table, fd, i, &other);
         i++)
        if (other.owner == out->owner && other.state != HK_STATUS_IDLE) *out = other;
    if (other_launcher) hki_close(fd);
    return found;
}
