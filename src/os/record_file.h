/* SPDX-License-Identifier: Apache-2.0
 * Private files that outlive their process, and are locked for as long as it maps them. */
#ifndef HKI_RECORD_FILE_H
#define HKI_RECORD_FILE_H

#include "base/base.h"

/* Creates a new file of zeros with mode 0600, and maps it. Its blocks are allocated, so no store
 * can raise SIGBUS. The mapping needs no descriptor, and forked children do not inherit it. Returns
 * NULL with errno. Release it with hki_unmap. */
void *hki_record_file_create(const char *path, size_t bytes);
/* Returns whether the process that created the file still maps it. */
bool hki_record_file_in_use(const char *path);
void hki_record_file_remove(const char *path);

typedef struct hki_record_file {
    const char *path;
    uint64_t bytes, modified_unix_ns;
    bool own; /* it belongs to this user */
} hki_record_file;

/* Calls `visit` for each regular file whose name matches the fnmatch pattern. Returns 0 or -errno.
 */
int hki_record_file_list(const char *folder, const char *pattern,
                         void (*visit)(const hki_record_file *, void *arg), void *arg);

uint64_t hki_unix_ns(void); /* CLOCK_REALTIME */

#endif
