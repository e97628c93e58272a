/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/trace.h"

#include "base/wire.h"
#include "diag/log.h"
#include "os/disk.h"
#include "os/os.h"

#include <stdatomic.h>
#include <stdio.h>

/* A file takes at least this much of a disk. It is also the margin for a file's last two events. */
#define BLOCK_BYTES 4096

/* How much the traces of a process may still write: up to HOCKET_TRACE_BYTES together, and while
 * their disk has room. They all stop at once, and for good. A process starts afresh when it traces
 * to another folder. There is no lock, since exit() flushes the traces. */
static struct {
    _Atomic uint64_t key; /* of the process and the folder */
    _Atomic uint64_t used_bytes, max_bytes, reserve_bytes;
    _Atomic uint32_t writers;
    const char *_Atomic stop; /* why they have stopped: an HK_COUNTER_STOPPED_* name */
} budget;

/* Announces a file of a communicator with that many ranks, which may all write to this disk. */
static void open_budget(const char *folder, uint32_t ranks)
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

static size_t stop(const char *why, const hki_trace *t, const char *cause)
{
    const char *none = NULL;
    if (atomic_compare_exchange_strong(&budget.stop, &none, why))
        HKI_LOG(WARN, COLL, t->rank, "the trace %s stops here, and later events are lost: %s",
                t->path, cause);
    return 0;
}

/* Returns how many of `bytes` the trace may write now; 0 if the traces have stopped. */
static size_t take_budget(const hki_trace *t, size_t bytes)
{
    if (budget.stop) return 0;
    /* Other ranks may see the same free space at this moment, so each takes only its part. */
    const uint64_t free_bytes = hki_disk_of(t->path).free_bytes, reserve = budget.reserve_bytes;
    const uint64_t part = free_bytes > reserve ? (free_bytes - reserve) / budget.writers : 0;
    if (part < BLOCK_BYTES)
        return stop(HK_COUNTER_STOPPED_FOR_DISK, t,
                    "the rest of the disk is left for your files. For a longer trace, set "
                    "HOCKET_TRACE to a folder with more free space");
    const uint64_t file_limit = hki_file_size_limit(), file_bytes = t->written * HKI_TRACE_EVENT;
    if (file_bytes + 2UL * BLOCK_BYTES > file_limit)
        return stop(HK_COUNTER_STOPPED_AT_LIMIT, t, "it has reached `ulimit -f`");
    bytes = hki_min(hki_min(bytes, part), file_limit - file_bytes - BLOCK_BYTES);
    const uint64_t used = atomic_fetch_add(&budget.used_bytes, bytes), most = budget.max_bytes;
    if (used + BLOCK_BYTES <= most) return hki_min(bytes, most - used);
    return stop(HK_COUNTER_STOPPED_AT_LIMIT, t,
                "this process has written HOCKET_TRACE_BYTES. For a longer trace, raise that");
}

static void failed(hki_trace *t, int error)
{
    if (!t->error) t->error = error;
    hki_close(t->fd); /* half an event may be in it: nothing that follows could be read */
    t->fd = -1;
}

hki_trace *hki_trace_open(const char *folder, const hk_tool_trace *head)
{
    uint8_t packed[HKI_TRACE_HEAD];
    hki_trace *t = hki_alloc(sizeof *t);
    if (!t) return NULL;
    t->from_ns = t->last_ns = head->from_ns;
    t->rank = head->rank;
    t->fd = -1;
    snprintf(t->path, sizeof t->path, "%s/%016llx-rank%u.hktrace", folder,
             (unsigned long long)head->uid, head->rank);
    open_budget(folder, head->ranks);
    if ((t->stopped = budget.stop)) return t;
    t->fd = hki_file_create(t->path);
    if (t->fd >= 0 && !take_budget(t, sizeof packed)) {
        t->stopped = true;
        failed(t, 0); /* an empty file takes no room, and shows what has happened */
        return t;
    }
    hki_trace_pack_head(head, packed);
    const int error = t->fd < 0 ? t->fd : hki_file_write(t->fd, packed, sizeof packed);
    if (error) failed(t, error);
    return t;
}

static void write_events(hki_trace *t, uint8_t (*events)[HKI_TRACE_EVENT], size_t n)
{
    for (size_t i = 0; i < n; i++) {
        hki_trace_seal(events[i]);
        t->last_ns = hki_max(t->last_ns, hki_get64(events[i] + HKI_TRACE_END_NS_AT));
    }
    const int error = hki_file_write(t->fd, events, n * HKI_TRACE_EVENT);
    if (error)
        failed(t, error);
    else
        t->written += n;
}

/* The cause is an event, so that it is also in the file of a rank that is killed later. */
static void write_stop(hki_trace *t, const char *cause)
{
    uint8_t packed[HKI_TRACE_EVENT];
    hk_tool_event e = {.kind = HK_EVENT_COUNTER};
    e.begin_ns = e.started_ns = e.end_ns = t->last_ns;
    snprintf(e.name, sizeof e.name, "%s", cause);
    hki_trace_pack_event(&e, packed);
    write_events(t, &packed, 1);
    t->stopped = true;
}

void hki_trace_flush(hki_trace *t)
{
    const uint64_t before = t->written;
    size_t done = 0;
    for (; done < t->used && t->fd >= 0 && !t->stopped; done = t->written - before) {
        const size_t bytes = take_budget(t, (t->used - done) * HKI_TRACE_EVENT);
        if (!bytes) break;
        write_events(t, t->room + done, bytes / HKI_TRACE_EVENT);
    }
    t->dropped += t->used - done;
    t->used = 0;
    const char *cause = budget.stop;
    if (cause && t->fd >= 0 && !t->stopped && !t->ended) write_stop(t, cause);
}

void hki_trace_put(hki_trace *t, const hk_tool_event *e)
{
    HKI_ASSERT(t->used <= HKI_TRACE_ROOM && !t->ended);
    if (t->used == HKI_TRACE_ROOM) hki_trace_flush(t);
    hki_trace_pack_event(e, t->room[t->used++]);
}

void hki_trace_end(hki_trace *t, uint64_t to_ns)
{
    uint8_t end[HKI_TRACE_EVENT];
    HKI_ASSERT(!t->ended);
    hki_trace_flush(t);
    t->ended = true;
    if (t->fd < 0) return;
    if (t->stopped) to_ns = t->last_ns; /* rates and shares are those of the recorded time */
    hki_trace_pack_end(t->from_ns, to_ns, t->written, t->dropped, t->link_mb_per_s, end);
    const int error = hki_file_write(t->fd, end, sizeof end);
    if (error) failed(t, error);
}

void hki_trace_free(hki_trace *t)
{
    if (!t) return;
    hki_close(t->fd);
    hki_free(t);
}
