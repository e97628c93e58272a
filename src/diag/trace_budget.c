/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/trace_budget.h"

#include "diag/log.h"
#include "os/disk.h"
#include "os/env.h"
#include "os/os.h"

#include <hocket/unstable/records.h>

#include <stdatomic.h>

/* A file takes at least this much of a disk. It is also the margin for a file's last two events. */
#define BLOCK_BYTES 4096

static struct {
    _Atomic uint64_t key; /* of the process and the folder */
    _Atomic uint64_t used_bytes, max_bytes, reserve_bytes;
    _Atomic uint32_t writers;
    const char *_Atomic stop;
} budget;

void hki_trace_budget_open(const char *folder, uint32_t ranks)
{
    const uint64_t key = hki_hash_bytes(hki_process_key(), folder, strlen(folder));
    uint64_t max_bytes = 0;
    hki_env_value("HOCKET_TRACE_BYTES", NULL, &max_bytes, (char[160]){0}); /* checked before */
    budget.max_bytes = max_bytes;
    if (budget.key != key) {
        budget.reserve_bytes = hki_disk_reserve(hki_disk_of(folder));
        budget.used_bytes = 0;
        budget.writers = 1;
        budget.stop = NULL;
        budget.key = key;
    }
    if (ranks > budget.writers) budget.writers = ranks;
    budget.used_bytes += BLOCK_BYTES;
}

static size_t stop(const char *why, const char *path, uint32_t rank, const char *cause)
{
    const char *none = NULL;
    if (atomic_compare_exchange_strong(&budget.stop, &none, why))
        HKI_LOG(WARN, COLL, rank, "the trace %s stops here, and later events are lost: %s", path,
                cause);
    return 0;
}

size_t hki_trace_budget_take(const char *path, uint64_t file_bytes, size_t bytes, uint32_t rank)
{
    if (budget.stop) return 0;
    /* Other ranks may see the same free space at this moment, so each takes only its part. */
    const uint64_t free_bytes = hki_disk_of(path).free_bytes, reserve = budget.reserve_bytes;
    const uint64_t part = free_bytes > reserve ? (free_bytes - reserve) / budget.writers : 0;
    if (part < BLOCK_BYTES)
        return stop(HK_COUNTER_STOPPED_FOR_DISK, path, rank,
                    "the rest of the disk is left for your files. For a longer trace, set "
                    "HOCKET_TRACE to a folder with more free space");
    const uint64_t file_limit = hki_file_size_limit();
    if (file_bytes + 2UL * BLOCK_BYTES > file_limit)
        return stop(HK_COUNTER_STOPPED_AT_LIMIT, path, rank, "it has reached `ulimit -f`");
    bytes = hki_min(hki_min(bytes, part), file_limit - file_bytes - BLOCK_BYTES);
    const uint64_t used = atomic_fetch_add(&budget.used_bytes, bytes), most = budget.max_bytes;
    if (used + BLOCK_BYTES <= most) return hki_min(bytes, most - used);
    return stop(HK_COUNTER_STOPPED_AT_LIMIT, path, rank,
                "this process has written HOCKET_TRACE_BYTES. For a longer trace, raise that");
}

const char *hki_trace_budget_stop(void) { return budget.stop; }
