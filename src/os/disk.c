/* SPDX-License-Identifier: Apache-2.0 */
#include "os/disk.h"

#include "os/os.h"

#include <sys/resource.h>
#include <sys/statvfs.h>

hki_disk hki_disk_of(const char *path)
{
    struct statvfs s;
    if (statvfs(path, &s) || !s.f_blocks) return (hki_disk){UINT64_MAX, UINT64_MAX};
    return (hki_disk){(uint64_t)s.f_blocks * s.f_frsize, (uint64_t)s.f_bavail * s.f_frsize};
}

uint64_t hki_disk_reserve(hki_disk disk)
{
    if (disk.bytes == UINT64_MAX) return 0;
    /* Without a floor, a series of jobs would fill the disk a quarter at a time. */
    const uint64_t floor = hki_min(disk.bytes / 10, 1 << 30);
    return hki_max(disk.free_bytes / 4 * 3, floor);
}

uint64_t hki_file_size_limit(void) { return hki_resource_limit(RLIMIT_FSIZE); }
