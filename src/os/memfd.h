/* SPDX-License-Identifier: Apache-2.0
 * Access to memfds that other processes created. Callers own the descriptors and mappings. */
#ifndef HKI_MEMFD_H
#define HKI_MEMFD_H

#include "base/base.h"

/* Opens descriptor `fd` of process `pid` through /proc, if it is a memfd whose name starts with
 * `name`. Returns a descriptor or -1. Async-signal-safe. */
int hki_memfd_open(uint32_t pid, uint32_t fd, const char *name);
/* Returns whether all `bytes` were read. Async-signal-safe. */
bool hki_memfd_read(int fd, uint64_t offset, void *out, size_t bytes);
/* Treats a sealed file as a ring of regions, and locks and maps the first unlocked one from index
 * `first` on. Returns NULL if there is none. The lock ends with this process, or when it closes any
 * descriptor of the file. */
void *hki_memfd_claim(int fd, size_t region_bytes, uint64_t first, uint64_t *offset);

#endif
