/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/flight_prune.h"

#include "diag/job_log.h"
#include "os/disk.h"
#include "os/os.h"

#include <hocket/unstable/flight_record.h>

#include <inttypes.h>
#include <stdlib.h>
#include <unistd.h>

#define KEPT_BYTES (16 << 20)
#define KEPT_FINISHED 8
#define KEPT_NS (7 * 86400ULL * 1000000000)
#define RESERVE_BYTES (64 << 20) /* or a tenth of the disk, if that is less */
#define RUNNING UINT64_MAX       /* as the time of a process's end */

typedef struct kept_file {
    char name[64];
    uint64_t bytes, ended_unix_ns;
    uint64_t uids[2];   /* of its job, now and before any shrink or grow; 0: it has none yet */
    uint64_t start_key; /* equal on the ranks of a job that is starting, but also in other runs */
    uint32_t rank;
    bool is_rank;           /* the original record of a rank */
    bool is_first;          /* of the files of its job, which ended last */
    struct kept_file *next; /* of its job */
} kept_file;

typedef struct kept_files {
    kept_file *at;
    uint32_t n, capacity;
    uint64_t bytes, expiry_unix_ns;
    bool any_expired, no_memory;
} kept_files;

bool hki_flight_has_room(const char *path, uint64_t bytes)
{
    const hki_disk disk = hki_disk_of(path);
    return disk.free_bytes >= bytes + hki_min(disk.bytes / 10, RESERVE_BYTES);
}

static void measure(const hki_record_file *file, void *arg)
{
    kept_files *files = arg;
    if (file->own && file->bytes && strstr(strrchr(file->path, '/'), HKI_LIVE_TRACE)) {
        if (!hki_record_file_in_use(file->path)) hki_record_file_remove(file->path);
        return;
    }
    files->bytes += file->own ? file->bytes : 0;
    files->any_expired |= file->own && file->modified_unix_ns <= files->expiry_unix_ns;
}

/* Stores to a mapping do not change a file's time on tmpfs. So a process has ended after the last
 * update in its record, and after the last time that it was seen running here. */
static void read_record(const char *path, kept_file *kept)
{
    struct {
        hk_flight_header header;
        hk_flight_comm first;
    } record = {0};
    const hk_flight_header *h = &record.header;
    hki_file_read(path, &record, sizeof record, &(hki_file_facts){0});
    if (memcmp(h->magic, HK_FLIGHT_MAGIC, sizeof h->magic) != 0) return;
    if (record.first.status.version && h->job != h->startup_key) {
        kept->uids[0] = h->job;
        kept->uids[1] = h->replaced ? record.first.status.uid : h->job;
    }
    kept->start_key = h->startup_key ? h->startup_key : h->job;
    kept->rank = h->rank;
    kept->is_rank = h->ranks && !h->copied_unix_ns;
    const uint64_t updated_ns = h->created_unix_ns + (h->now.at_ns - h->created_ns);
    if (!h->copied_unix_ns) kept->ended_unix_ns = hki_max(kept->ended_unix_ns, updated_ns);
    if (h->exited == HK_FLIGHT_CLOSED_CLEANLY) kept->ended_unix_ns = 0;
}

static void collect(const hki_record_file *file, void *arg)
{
    kept_files *files = arg;
    /* An empty file may be one whose creator has yet to lock it. */
    if (!file->own || (!file->bytes && file->modified_unix_ns > files->expiry_unix_ns)) return;
    if ((files->no_memory |= !HKI_RESERVE(files->at, files->n, 1, files->capacity))) return;
    const bool runs = hki_record_file_in_use(file->path);
    kept_file *kept = &files->at[files->n];
    *kept = (kept_file){.bytes = file->bytes, .ended_unix_ns = file->modified_unix_ns};
    read_record(file->path, kept);
    if (runs) {
        hki_record_file_touch(file->path);
        kept->ended_unix_ns = RUNNING;
        kept->bytes = kept->start_key = 0; /* a restart must not adopt the ranks of the last run */
    }
    const char *name = strrchr(file->path, '/');
    files->n += snprintf(kept->name, sizeof kept->name, "%s", name) < (int)sizeof kept->name;
}

static int newest_first(const void *a, const void *b)
{
    const kept_file *x = a, *y = b;
    return (x->ended_unix_ns < y->ended_unix_ns) - (x->ended_unix_ns > y->ended_unix_ns);
}

/* Without uids, a run is told from earlier ones with the same key by having each rank once. */
static bool belongs_to(const kept_file *job, const kept_file *file)
{
    bool has_key = false, is_other_run = false;
    for (const kept_file *peer = job; peer; peer = peer->next) {
        const bool have_uids = peer->uids[0] && file->uids[0];
        for (int i = 0; have_uids && i < 4; i++)
            if (peer->uids[i / 2] == file->uids[i % 2]) return true;
        has_key |= file->start_key && peer->start_key == file->start_key;
        is_other_run |= have_uids || (peer->is_rank && file->is_rank && peer->rank == file->rank);
    }
    return has_key && !is_other_run;
}

/* Tries the jobs that ended first, so that an earlier run's ranks fill no gaps of a later one. */
static void join_jobs(const kept_files *files)
{
    for (uint32_t i = 0; i < files->n; i++) {
        kept_file *file = &files->at[i];
        file->is_first = true;
        for (uint32_t k = i; file->is_first && k-- > 0;) {
            kept_file *job = &files->at[k];
            if (!job->is_first || !belongs_to(job, file)) continue;
            file->is_first = false;
            file->next = job->next;
            job->next = file;
        }
    }
}

static void remove_job(const char *folder, const kept_file *job)
{
    char path[PATH_MAX];
    for (const kept_file *file = job; file; file = file->next)
        if (snprintf(path, sizeof path, "%s%s", folder, file->name) < (int)sizeof path)
            hki_record_file_remove(path);
}

/* The job that crosses KEPT_BYTES stays if `max_bytes` allows. So a small failure after a large one
 * does not cost the large one's records. */
static void remove_oldest(const char *folder, const kept_files *files, uint64_t max_bytes)
{
    uint64_t bytes = 0;
    bool has_newest = false;
    for (const kept_file *job = files->at; job < files->at + files->n; job++) {
        if (!job->is_first) continue;
        const uint64_t newer_bytes = bytes;
        bool has_rank = false;
        for (const kept_file *file = job; file; file = file->next) {
            bytes += file->bytes;
            has_rank |= file->is_rank;
        }
        if (job->ended_unix_ns == RUNNING) continue;
        const bool fits = bytes <= max_bytes && (has_rank ? newer_bytes : bytes) <= KEPT_BYTES;
        const bool is_newest = has_rank && !has_newest;
        has_newest |= has_rank;
        if (!(fits || is_newest) || job->ended_unix_ns <= files->expiry_unix_ns)
            remove_job(folder, job);
    }
}

bool hki_flight_prune(const char *folder)
{
    kept_files files = {.expiry_unix_ns = hki_max(hki_unix_ns(), KEPT_NS) - KEPT_NS};
    const uint64_t max_bytes = hki_flight_has_room(folder, 1 << 20) ? hki_disk_of(folder).bytes / 4
                                                                    : 0;
    hki_record_file_list(folder, "hocket-*.hk[!d]*", measure, &files);
    if (files.bytes <= hki_min(KEPT_BYTES, max_bytes) && !files.any_expired) return true;
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_RECORD, collect, &files);
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_PEERS, collect, &files);
    if (files.n && !files.no_memory) {
        qsort(files.at, files.n, sizeof *files.at, newest_first);
        join_jobs(&files);
        remove_oldest(folder, &files, max_bytes);
    }
    hki_free(files.at);
    return !files.no_memory;
}

typedef struct finished_files {
    uint32_t n;
    uint64_t oldest_unix_ns;
    char oldest[PATH_MAX];
} finished_files;

static void count_finished(const hki_record_file *file, void *arg)
{
    finished_files *files = arg;
    if (!file->own || (files->n++ && file->modified_unix_ns >= files->oldest_unix_ns)) return;
    files->oldest_unix_ns = file->modified_unix_ns;
    snprintf(files->oldest, sizeof files->oldest, "%s", file->path);
}

/* One record stands for all ranks in the folder. A straggler's would lack the stalls. A rank that
 * fails after its last communicator, as when it saves the model, keeps its own. */
void hki_flight_keep_finished(const char *record_path, hki_flight_record *record, int exit_code)
{
    const hk_flight_log *log = &record->context.log;
    const int length = (int)(strrchr(record_path, '/') - record_path);
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%.*s/hocket-%016" PRIx64 HKI_FLIGHT_FINISHED, length, record_path,
             exit_code ? record->header.token : record->header.job);
    if (exit_code) record->header.end = -1 - exit_code;
    if (!log->events.most_ranks || !hki_flight_has_room(record_path, 1 << 20)) return;
    if (!hki_job_log_has(log, HK_FLIGHT_STALL) && !access(path, F_OK)) return;
    hki_record_file_touch(record_path);
    if (rename(record_path, path)) return;
    path[length] = 0;
    for (finished_files files;;) {
        files.n = 0;
        hki_record_file_list(path, "hocket-*" HKI_FLIGHT_FINISHED, count_finished, &files);
        if (files.n <= KEPT_FINISHED || unlink(files.oldest)) return;
    }
}

typedef struct children {
    const hk_flight_header *parent;
    hki_flight_record *record; /* a buffer */
    kept_files files;
} children;

static void collect_child(const hki_record_file *file, void *arg)
{
    children *c = arg;
    const hk_flight_header *parent = c->parent;
    hk_flight_header h = {0};
    if (!file->own || file->bytes != sizeof *c->record) return;
    hki_file_read(file->path, &h, sizeof h, &(hki_file_facts){0});
    if (h.version != parent->version || h.pid_namespace != parent->pid_namespace ||
        h.ranks > parent->ranks || h.job == parent->job || h.created_ns < parent->created_ns ||
        hki_record_file_in_use(file->path))
        return;
    if (!c->record && !(c->record = hki_alloc(sizeof *c->record))) return;
    if (hki_file_read(file->path, c->record, sizeof *c->record, &(hki_file_facts){0}) > 0 &&
        c->record->history.parent_pid == parent->pid)
        collect(file, &c->files);
}

void hki_flight_prune_children(const char *record_path, const hk_flight_header *parent)
{
    char folder[PATH_MAX];
    snprintf(folder, sizeof folder, "%.*s", (int)(strrchr(record_path, '/') - record_path),
             record_path);
    children c = {.parent = parent};
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_RECORD, collect_child, &c);
    join_jobs(&c.files);
    for (uint32_t i = 0; i < c.files.n && !c.files.no_memory; i++)
        if (c.files.at[i].is_first && !c.files.at[i].next) remove_job(folder, &c.files.at[i]);
    hki_free(c.files.at);
    hki_free(c.record);
}
