/* SPDX-License-Identifier: Apache-2.0
 * Private files that outlive their process, and are locked for as long as it maps them. */
#ifndef HKI_RECORD_FILE_H
#define HKI_RECORD_FILE_H

#include "base/base.h"

#define HKI_FLIGHT_RECORD ".hkflight"

/* Creates a new file of zeros with mode 0600, and maps it. Its blocks are allocated, so no store
 * can raise SIGBUS. Forked children do not inherit the mapping. Returns NULL with errno. Release it
 * with hki_unmap. `reader` gets a descriptor that holds no lock, or -1. Without a path, the file is
 * a memfd. */
void *hki_record_file_create(const char *path, size_t bytes, int *reader);
/* Opens descriptor `fd` of process `pid` through /proc, if its name contains `name`. Returns a
 * descriptor or -1. Async-signal-safe. */
int hki_open_descriptor_of(uint32_t pid, uint32_t fd, const char *name);
/* Maps a file of that size for reading, or returns NULL. Async-signal-safe. */
void *hki_record_file_map(int fd, size_t bytes);
/* Returns whether the process that created the file still maps it. */
bool hki_record_file_in_use(const char *path);
void hki_record_file_remove(const char *path);
void hki_record_file_touch(const char *path);

typedef struct hki_record_file {
    const char *path;
    uint64_t bytes, modified_unix_ns;
    bool own; /* it belongs to this user */
} hki_record_file;

/* Calls `visit` for each regular file whose name matches the fnmatch pattern. Returns 0 or -errno.
 */
int hki_record_file_list(const char *folder, const char *pattern,
                         void (*visit)(const hki_record_file *, void *arg), void *arg);

#endif
