/* SPDX-License-Identifier: Apache-2.0
 * Maps memory for devices, and reads its limit. */
#include "os/pinned.h"

#include "os/os.h"

#include <sys/mman.h>
#include <sys/resource.h>

void *hki_map_for_pinning(size_t bytes)
{
    void *p = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (p == MAP_FAILED) return NULL;
    if (!madvise(p, bytes, MADV_DONTFORK)) return p;
    munmap(p, bytes);
    return NULL;
}

uint64_t hki_pin_limit(void) { return hki_resource_limit(RLIMIT_MEMLOCK); }
