/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/flight_files.h"

#include "base/value.h"
#include "diag/flight_prune.h"
#include "diag/log.h"
#include "os/os.h"

#include <hocket/unstable/flight_record.h>

#include <stdlib.h>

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

/* The path is absolute, because the program may change its working directory. */
static bool create_in(hki_flight_file *file, const char *folder, const char *name, bool *no_memory)
{
    char absolute[PATH_MAX];
    if (hki_env_path("HOCKET_FLIGHT_RECORDER")) hki_folder_make(folder);
    if (!realpath(folder, absolute)) return false;
    if ((*no_memory = !hki_flight_prune(absolute))) return false;
    errno = ENOSPC;
    if (!hki_flight_has_room(absolute, file->bytes)) return false;
    const int length = snprintf(file->path, sizeof file->path, "%s/hocket-%s", absolute, name);
    errno = ENAMETOOLONG;
    return length < (int)sizeof file->path &&
           (file->at = hki_record_file_create(file->path, file->bytes,
                                              file->finalize ? &file->reader : NULL));
}

/* Returns whether the file is kept. */
static bool finalize_file(const hki_flight_file *file, int exit_code)
{
    const bool keep = file->is_closed ? ((hk_flight_header *)file->at)->exited == HK_FLIGHT_CLOSED
                                      : file->finalize && file->finalize(file->at, exit_code);
    if (keep) return true;
    if (file->finalize) hki_flight_keep_finished(file->path, file->at, exit_code);
    hki_record_file_remove(file->path);
    if (file->on_removal) file->on_removal(file->path);
    return false;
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
        if (!finalize_file(file, exit_code) && file->finalize)
            hki_flight_prune_children(file->path, file->at);
    pthread_mutex_unlock(&lock);
}

void hki_flight_files_after_fork(void)
{
    pthread_mutex_init(&lock, NULL);
    open_files = NULL;
    deferred = false;
}
