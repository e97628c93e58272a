/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/flight_files.h"

#include "base/value.h"
#include "diag/log.h"
#include "os/os.h"
#include "os/record_file.h"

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
    uint64_t bytes, modified_unix_ns;
} kept_file;

typedef struct kept_files {
    kept_file *at;
    uint32_t n, capacity;
    uint64_t bytes, oldest_unix_ns;
    bool no_memory;
} kept_files;

static void collect(const hki_record_file *file, void *arg)
{
    kept_files *files = arg;
    if (!file->own) return;
    if (!HKI_RESERVE(files->at, files->n, 1, files->capacity)) {
        files->no_memory = true;
        return;
    }
    kept_file *kept = &files->at[files->n];
    *kept = (kept_file){.bytes = file->bytes, .modified_unix_ns = file->modified_unix_ns};
    const char *name = strrchr(file->path, '/');
    if (snprintf(kept->name, sizeof kept->name, "%s", name) >= (int)sizeof kept->name) return;
    files->n++;
    files->bytes += file->bytes;
    files->oldest_unix_ns = hki_min(files->oldest_unix_ns, file->modified_unix_ns);
}

static int newest_first(const void *a, const void *b)
{
    const kept_file *x = a, *y = b;
    return (x->modified_unix_ns < y->modified_unix_ns) -
           (x->modified_unix_ns > y->modified_unix_ns);
}

/* Removes the oldest unused files beyond the limits. Returns false if an allocation failed. */
static bool prune(const char *folder)
{
    const uint64_t now_ns = hki_unix_ns();
    kept_files files = {.oldest_unix_ns = now_ns};
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_RECORD, collect, &files);
    hki_record_file_list(folder, "hocket-*" HKI_FLIGHT_PEERS, collect, &files);
    if (files.bytes <= HKI_FLIGHT_KEPT_BYTES && files.oldest_unix_ns + KEPT_NS > now_ns)
        files.n = 0;
    if (files.n) qsort(files.at, files.n, sizeof *files.at, newest_first);
    uint64_t kept_bytes = 0;
    for (uint32_t i = 0; i < files.n; i++) {
        const kept_file *file = &files.at[i];
        char path[PATH_MAX];
        if (snprintf(path, sizeof path, "%s%s", folder, file->name) >= (int)sizeof path) continue;
        /* An empty file may be one whose creator has yet to lock it. */
        const bool expired = file->modified_unix_ns + KEPT_NS <= now_ns;
        if ((!file->bytes && !expired) || hki_record_file_in_use(path)) continue;
        kept_bytes += file->bytes;
        if (kept_bytes > HKI_FLIGHT_KEPT_BYTES || expired) hki_record_file_remove(path);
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
           (file->at = hki_record_file_create(file->path, file->bytes));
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

static void finalize_file(const hki_flight_file *file, int exit_code)
{
    if (!file->finalize || !file->finalize(file->at, exit_code)) hki_record_file_remove(file->path);
}

void hki_flight_file_close(hki_flight_file *file)
{
    if (!file || (file->finalize && deferred)) return;
    pthread_mutex_lock(&lock);
    hki_flight_file **at = &open_files;
    while (*at != file)
        at = &(*at)->next;
    *at = file->next;
    pthread_mutex_unlock(&lock);
    finalize_file(file, 0);
    hki_unmap(file->at, file->bytes);
    hki_free(file);
}

void hki_flight_files_defer(void)
{
    pthread_mutex_lock(&lock);
    deferred = true;
    for (const hki_flight_file *file = open_files; file; file = file->next)
        if (file->finalize) file->finalize(file->at, 0);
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
