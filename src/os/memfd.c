/* SPDX-License-Identifier: Apache-2.0 */
#include "os/memfd.h"

#include "base/decimal.h"

#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

int hki_memfd_open(uint32_t pid, uint32_t fd, const char *name)
{
    char path[64], target[64] = "", digits[HKI_DECIMAL_BYTES];
    char *end = stpcpy(stpcpy(path, "/proc/"), hki_decimal(pid, digits));
    stpcpy(stpcpy(end, "/fd/"), hki_decimal(fd, digits));
    const size_t prefix = strlen("/memfd:");
    if (readlink(path, target, sizeof target - 1) < 0 || strncmp(target, "/memfd:", prefix) != 0 ||
        strncmp(target + prefix, name, strlen(name)) != 0)
        return -1;
    return open(path, O_RDWR | O_CLOEXEC);
}

bool hki_memfd_read(int fd, uint64_t offset, void *out, size_t bytes)
{
    return pread(fd, out, bytes, (off_t)offset) == (ssize_t)bytes;
}

void *hki_memfd_claim(int fd, size_t region_bytes, uint64_t first, uint64_t *offset)
{
    struct stat file;
    const int seals = fcntl(fd, F_GET_SEALS);
    if (seals < 0 || !(seals & F_SEAL_SHRINK) || fstat(fd, &file)) return NULL;
    const uint64_t regions = (uint64_t)file.st_size / region_bytes;
    for (uint64_t i = 0; i < regions; i++) {
        *offset = (first + i) % regions * region_bytes;
        struct flock lock = {.l_type = F_WRLCK, .l_start = (off_t)*offset, .l_len = 1};
        if (fcntl(fd, F_SETLK, &lock)) continue;
        void *at = mmap(NULL, region_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, lock.l_start);
        return at == MAP_FAILED ? NULL : at;
    }
    return NULL;
}
