/* SPDX-License-Identifier: Apache-2.0 */
#include "os/record_file.h"

#include "base/decimal.h"

#include "os/disk.h"
#include "os/os.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

static uint64_t to_ns(struct timespec t)
{
    return (uint64_t)t.tv_sec * 1000000000U + (uint64_t)t.tv_nsec;
}

/* An flock belongs to the open file, which the mapping keeps open. */
static void *lock_and_map(int fd, size_t bytes)
{
    if (flock(fd, LOCK_EX)) return NULL;
    while ((errno = posix_fallocate(fd, 0, (off_t)bytes)) == EINTR)
        continue;
    if (errno) return NULL;
    void *at = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (at == MAP_FAILED) return NULL;
    madvise(at, bytes, MADV_DONTFORK);
    madvise(at, bytes, MADV_DONTDUMP);
    return at;
}

void *hki_record_file_create(const char *path, size_t bytes, int *reader)
{
    if (bytes > hki_file_size_limit()) {
        errno = EFBIG; /* without SIGXFSZ */
        return NULL;
    }
    hki_reserve_stdio();
    const int fd = path ? open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600)
                        : memfd_create(HKI_FLIGHT_RECORD, MFD_CLOEXEC);
    if (fd < 0) return NULL;
    void *at = lock_and_map(fd, bytes);
    const int error = errno;
    if (!at && path) unlink(path);
    if (at && reader) *reader = path ? open(path, O_CLOEXEC) : fcntl(fd, F_DUPFD_CLOEXEC, 0);
    close(fd);
    errno = error;
    return at;
}

int hki_open_descriptor_of(uint32_t pid, uint32_t fd, const char *name)
{
    char path[64], target[1024] = "", digits[HKI_DECIMAL_BYTES];
    char *end = stpcpy(stpcpy(path, "/proc/"), hki_decimal(pid, digits));
    stpcpy(stpcpy(end, "/fd/"), hki_decimal(fd, digits));
    if (readlink(path, target, sizeof target - 1) < 0 || !strstr(target, name)) return -1;
    hki_reserve_stdio();
    return open(path, O_RDWR | O_CLOEXEC | O_NONBLOCK);
}

void *hki_record_file_map(int fd, size_t bytes)
{
    struct stat s;
    if (fstat(fd, &s) || (size_t)s.st_size != bytes) return NULL;
    void *at = mmap(NULL, bytes, PROT_READ, MAP_SHARED, fd, 0);
    return at == MAP_FAILED ? NULL : at;
}

bool hki_record_file_in_use(const char *path)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0) return false;
    const bool locked = flock(fd, LOCK_SH | LOCK_NB) && errno == EWOULDBLOCK;
    close(fd);
    return locked;
}

void hki_record_file_remove(const char *path) { unlink(path); }
void hki_record_file_touch(const char *path) { utimensat(AT_FDCWD, path, NULL, 0); }

int hki_record_file_list(const char *folder, const char *pattern,
                         void (*visit)(const hki_record_file *, void *arg), void *arg)
{
    DIR *dir = opendir(folder);
    if (!dir) return -errno;
    const uid_t user = geteuid();
    for (const struct dirent *e; (e = readdir(dir));) {
        char path[PATH_MAX];
        struct stat s;
        if (fnmatch(pattern, e->d_name, 0) ||
            snprintf(path, sizeof path, "%s/%s", folder, e->d_name) >= (int)sizeof path ||
            lstat(path, &s) || !S_ISREG(s.st_mode))
            continue;
        visit(&(hki_record_file){path, (uint64_t)s.st_size, to_ns(s.st_mtim), s.st_uid == user},
              arg);
    }
    closedir(dir);
    return 0;
}
