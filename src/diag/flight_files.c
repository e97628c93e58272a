/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/flight_files.h"

#include "base/value.h"
#include "diag/log.h"
#include "os/os.h"

#include <hocket/unstable/flight_record.h>

#include <stdlib.h>

#define KEPT_NS (HKI_FLIGHT_KEPT_DAYS * 86400ULL * 1000000000)

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static hki_flight_file *open_files;
static _Atomic bool deferred;

/* TMPDIR is no candidate: it often differs between a job and the shell that asks about it. */
const char *hki_flight_folder(size_t i)
{
    static const char *const defaults[] = {"/dev/shm", "/tmp"};
    const char *named = hki_env_path("HOCKET_FLIGHT_RECORDER");
    if (named) return i ? NULL : named;
    if (hki_is_off(hki_env("HOCKET_FLIGHT_RECORDER"))) return NULL;
    return i < HKI_COUNT(defaults) ? defaults[i] : NULL;
}

typedef struct kept_file {
    char name[64];
    uint64_t bytes, job, ended_unix_ns;
} kept_file;

typedef struct kept_files {
    kept_file *at;
    uint32_t n, capacity;
    uint64_t bytes, expiry_unix_ns;
    bool any_expired, no_memory;
} kept_files;

static void measure(const hki_record_file *file, void *arg)
{
    kept_files *files = arg;
    files->bytes += file->own ? file->bytes : 0;
    files->any_expired |= file->own && file->modified_unix_ns <= files->expiry_unix_ns;
}

/* Stores to a mapping do not change a file's time on tmpfs. So a process has ended after the last
 * update in its record, and after the last time that it was seen running here. */
static void collect(const hki_record_file *file, void *arg)
{
    kept_files *files = arg;
    /* An empty file may be one whose creator has yet to lock it. */
    if (!file->own || (!file->bytes && file->modified_unix_ns > files->expiry_unix_ns)) return;
    if (hki_record_file_in_use(file->path)) return hki_record_file_touch(file->path);
    if ((files->no_memory |= !HKI_RESERVE(files->at, files->n, 1, files->capacity))) return;
    hk_flight_header h = {0};
    hki_file_read(file->path, &h, sizeof h, &(hki_file_facts){0});
    if (memcmp(h.magic, HK_FLIGHT_MAGIC, sizeof h.magic) != 0) h = (hk_flight_header){0};
    const uint64_t updated_ns = h.created_unix_ns + (h.now.at_ns - h.created_ns);
    kept_file *kept = &files->at[files->n];
    *kept = (kept_file){"", file->bytes, h.now.calls && h.job != h.startup_key ? h.job : 0,
                        hki_max(file->modified_unix_ns, updated_ns)};
    if (h.exited == HK_FLIGHT_CLOSED_CLEANLY) kept->job = kept->ended_unix_ns = 0;
    for (kept_file *peer = files->at; kept->job && peer < kept; peer++)
        if (peer->job == kept->job)
            peer->ended_unix_ns = kept->ended_unix_ns = hki_max(peer->ended_unix_ns,
                                                                kept->ended_unix_ns);
    const char *name = strrchr(file->path, '/');
    files->n += snprintf(kept->name, sizeof kept->name, "%s", name) < (int)sizeof kept->name;
}

static int newest_first(const void *a, const void *b)
{
    const kept_file *x = a, *y = b;
    return (x->ended_unix_ns < y->ended_unix_ns) - (x->ended_unix_ns > y->ended_unix_ns);
}

/* Removes the files of the jobs that ended first. Returns false if an allocation failed. */
static bool prune(const char *folder)
{
    kept_files files = {.expiry_unix_ns = hki_max(hki_unix_ns(), KEPT_NS) - KEPT_NS};
    hki_record_file_list(folder, "hocket-*.hk*", measure, &files);
    if (files.bytes <= HKI_FLIGHT_KEPT_BYTES && !files.any_expired) return true;
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_RECORD, collect, &files);
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_PEERS, collect, &files);
    if (files.n) qsort(files.at, files.n, sizeof *files.at, newest_first);
    uint64_t kept_bytes = 0;
    for (uint32_t i = 0; i < files.n; i++) {
        const kept_file *file = &files.at[i];
        char path[PATH_MAX];
        if (snprintf(path, sizeof path, "%s%s", folder, file->name) >= (int)sizeof path) continue;
        kept_bytes += file->bytes;
        if (kept_bytes > HKI_FLIGHT_KEPT_BYTES || file->ended_unix_ns <= files.expiry_unix_ns)
            hki_record_file_remove(path);
    }
    hki_free(files.at);
    return !files.no_memory;
}

/* The path is absolute, because the program may change its working directory. */
static bool create_in(hki_flight_file *file, const char *folder, const char *name, bool *no_memory)
{
    char absolute[PATH_MAX];
    if (hki_env_path("HOCKET_FLIGHT_RECORDER")) hki_folder_make(folder);
    if (!realpath(folder, absolute)) return false;
    if ((*no_memory = !prune(absolute))) return false;
    const int length = snprintf(file->path, sizeof file->path, "%s/hocket-%s", absolute, name);
    errno = ENAMETOOLONG;
    return length < (int)sizeof file->path &&
           (file->at = hki_record_file_create(file->path, file->bytes,
                                              file->finalize ? &file->reader : NULL));
}

static void finalize_file(const hki_flight_file *file, int exit_code)
{
    const bool keep = file->is_closed ? ((hk_flight_header *)file->at)->exited == HK_FLIGHT_CLOSED
                                      : file->finalize && file->finalize(file->at, exit_code);
    if (keep) return;
    hki_record_file_remove(file->path);
    if (file->on_removal) file->on_removal(file->path);
}

/* Needs the lock. */
static void release(hki_flight_file *file)
{
    hki_flight_file **at = &open_files;
    while (*at != file)
        at = &(*at)->next;
    *at = file->next;
    finalize_file(file, 0);
    hki_unmap(file->at, file->bytes);
    hki_free(file);
}

hki_flight_file *hki_flight_file_create(const char *name, size_t bytes,
                                        hki_flight_finalize_fn *finalize, bool *no_memory)
{
    *no_memory = false;
    if (!hki_flight_folder(0)) return NULL;
    hki_flight_file *file = hki_alloc(sizeof *file);
    if ((*no_memory = !file)) return NULL;
    file->bytes = bytes;
    file->finalize = finalize;
    pthread_mutex_lock(&lock);
    for (hki_flight_file *old = open_files, *next; old; old = next) {
        next = old->next;
        if (old->is_closed) release(old);
    }
    for (size_t i = 0; !file->at && hki_flight_folder(i); i++) {
        const char *folder = hki_flight_folder(i);
        if (create_in(file, folder, name, no_memory) || *no_memory) break;
        if (hki_env_path("HOCKET_FLIGHT_RECORDER"))
            HKI_LOG(WARN, INIT, -1,
                    "HOCKET_FLIGHT_RECORDER=%s: cannot create a flight record (%s): name another "
                    "folder",
                    folder, strerror(errno));
        else
            HKI_LOG(INFO, INIT, -1, "no flight record in %s: %s", folder, strerror(errno));
    }
    if (file->at) {
        file->next = open_files;
        open_files = file;
    }
    pthread_mutex_unlock(&lock);
    if (file->at) return file;
    hki_free(file);
    return NULL;
}

void hki_flight_file_close(hki_flight_file *file)
{
    if (!file || (file->finalize && deferred)) return;
    pthread_mutex_lock(&lock);
    if ((file->is_closed = file->finalize && file->lasts_until_exit)) {
        const bool keep = file->finalize(file->at, 0);
        ((hk_flight_header *)file->at)->exited = keep ? HK_FLIGHT_CLOSED : HK_FLIGHT_CLOSED_CLEANLY;
    } else {
        release(file);
    }
    pthread_mutex_unlock(&lock);
}

void hki_flight_files_defer(void)
{
    pthread_mutex_lock(&lock);
    deferred = true;
    for (const hki_flight_file *file = open_files; file; file = file->next)
        if (file->finalize && !file->is_closed) file->finalize(file->at, 0);
    pthread_mutex_unlock(&lock);
}

void hki_flight_files_exit(int exit_code)
{
    pthread_mutex_lock(&lock);
    for (const hki_flight_file *file = open_files; file; file = file->next)
        finalize_file(file, exit_code);
    pthread_mutex_unlock(&lock);
}

void hki_flight_files_after_fork(void)
{
    pthread_mutex_init(&lock, NULL);
    open_files = NULL;
    deferred = false;
}
