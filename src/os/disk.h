/* SPDX-License-Identifier: Apache-2.0
 * Tells how much of a disk hocket's own files may take, so that the user's files still fit. */
#ifndef HKI_DISK_H
#define HKI_DISK_H

#include "base/base.h"

typedef struct hki_disk {
    uint64_t bytes, free_bytes; /* UINT64_MAX if the file system does not say */
} hki_disk;

/* Describes the file system that has `path`. */
hki_disk hki_disk_of(const char *path);
/* Returns the bytes that a growing file must leave free, given the disk at the file's start. Any
 * number of writers that start together then take at most a quarter of the free space. */
uint64_t hki_disk_reserve(hki_disk);
/* Returns `ulimit -f` in bytes. A write past it would kill the process with SIGXFSZ. */
uint64_t hki_file_size_limit(void);

#endif
