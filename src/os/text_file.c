/* SPDX-License-Identifier: Apache-2.0 */
#include "os/text_file.h"

#include "os/os.h"

#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

enum { MAX_BYTES = 1 << 20, LOCK_TIMEOUT_US = 5000000, LOCK_PAUSE_US = 2000 };
#define OPEN_FLAGS (O_CLOEXEC | O_NONBLOCK | O_NOCTTY)

static int read_text(int fd, struct stat *s, char **text)
{
    if (fstat(fd, s)) return -errno;
    if (!S_ISREG(s->st_mode)) return -EINVAL;
    if (s->st_size >= MAX_BYTES) return -EFBIG;
    char *bytes = hki_alloc((size_t)s->st_size + 1);
    if (!bytes) return -ENOMEM;
    int error = 0;
    for (off_t at = 0; !error && at < s->st_size;) {
        const ssize_t n = HKI_RETRY(pread(fd, bytes + at, (size_t)(s->st_size - at), at));
        if (n == 0) break;
        error = n < 0 ? -errno : memchr(bytes + at, 0, (size_t)n) ? -EILSEQ : 0;
        at += n;
    }
    if (error)
        hki_free(bytes);
    else
        *text = bytes;
    return error;
}

int hki_text_file_read(const char *path, char **text)
{
    struct stat s;
    *text = NULL;
    const int fd = open(path, O_RDONLY | OPEN_FLAGS);
    if (fd < 0) return -errno;
    const int error = read_text(fd, &s, text);
    close(fd);
    return error;
}

/* Polls, so that a stopped holder cannot hang a job. Goes without on a file system without locks.
 */
static int open_locked(const char *path)
{
    for (const uint64_t deadline_us = hki_now_us() + LOCK_TIMEOUT_US; hki_now_us() < deadline_us;) {
        struct stat opened, named;
        hki_reserve_stdio();
        const int fd = open(path, O_RDWR | O_CREAT | OPEN_FLAGS, 0666);
        if (fd < 0) return -errno;
        const bool busy = flock(fd, LOCK_EX | LOCK_NB) && errno == EWOULDBLOCK;
        /* The previous holder may have replaced the file. */
        if (!busy && !fstat(fd, &opened) && !stat(path, &named) && opened.st_ino == named.st_ino)
            return fd;
        close(fd);
        hki_poll_fd(-1, false, hki_now_us() + LOCK_PAUSE_US);
    }
    return -EAGAIN;
}

/* Returns -ENOTSUP if a new file cannot take the place of the old one. */
static int replace_file(const char *path, const struct stat *old, const char *text)
{
    char target[PATH_MAX], temporary[PATH_MAX + 8];
    if (old->st_nlink > 1 || getxattr(path, "system.posix_acl_access", NULL, 0) > 0 ||
        !realpath(path, target))
        return -ENOTSUP;
    snprintf(temporary, sizeof temporary, "%s.XXXXXX", target);
    hki_reserve_stdio();
    const int fd = mkostemp(temporary, O_CLOEXEC);
    if (fd < 0) return -ENOTSUP;
    int error = hki_file_write(fd, text, strlen(text));
    if (!error && fsync(fd)) error = -errno;
    if (!error && (fchown(fd, old->st_uid, old->st_gid) || fchmod(fd, old->st_mode & 0777) ||
                   rename(temporary, target)))
        error = -ENOTSUP;
    close(fd);
    if (error) unlink(temporary);
    return error;
}

/* Writes the added tail first, so that a full disk leaves the old contents intact. */
static int write_in_place(int fd, size_t old_len, const char *text)
{
    const size_t len = strlen(text), head = hki_min(old_len, len);
    if (lseek(fd, (off_t)head, SEEK_SET) < 0) return -errno;
    int error = hki_file_write(fd, text + head, len - head);
    if (!error) error = lseek(fd, 0, SEEK_SET) < 0 ? -errno : hki_file_write(fd, text, head);
    return ftruncate(fd, (off_t)(error ? old_len : len)) ? -errno : error;
}

int hki_text_file_update(const char *path, hki_text_edit *edit, void *arg)
{
    struct stat s;
    char *old = NULL, *text = NULL;
    const int fd = open_locked(path);
    if (fd < 0) return fd;
    int error = read_text(fd, &s, &old);
    if (old) error = edit(old, arg, &text);
    if (!error && text && strcmp(old, text) != 0) {
        error = strlen(text) >= MAX_BYTES ? -EFBIG : replace_file(path, &s, text);
        if (error == -ENOTSUP) error = write_in_place(fd, strlen(old), text);
    }
    hki_free(old);
    hki_free(text);
    flock(fd, LOCK_UN); /* a forked child may share the descriptor */
    close(fd);
    return error;
}

const char *hki_text_file_error(int error)
{
    if (error == -EILSEQ) return "not UTF-8 text";
    if (error == -EINVAL) return "not a regular file";
    if (error == -EFBIG) return "too large: the limit is 1 MiB";
    return error == -EAGAIN ? "locked by another process" : strerror(-error);
}
