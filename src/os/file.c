/* SPDX-License-Identifier: Apache-2.0
 * Reads and writes whole files, and names the process and the thread that writes them. */
#include "os/clock.h"
#include "os/os.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

uint32_t hki_thread_id(void)
{
    static _Thread_local uint32_t
        id; /* in a forked child the parent's: it tells threads apart all the same */
    if (!id) id = (uint32_t)syscall(SYS_gettid);
    return id;
}

/* The kernel gives each program it starts 16 random bytes; fork() copies them, so the number of the
 * process is mixed in. */
uint64_t hki_process_key(void)
{
    const void *chance = (const void *)getauxval(AT_RANDOM); /* NOLINT: an address by contract */
    const uint64_t h = chance ? hki_hash_bytes(7, chance, 16) : 0;
    return hki_mix(h, (uint64_t)getpid());
}

uint64_t hki_pid_namespace(void)
{
    struct stat s;
    return stat("/proc/self/ns/pid", &s) ? 0 : s.st_ino;
}

const char *hki_format_path(char out[256], const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(out, 256, format, args);
    va_end(args);
    return out;
}

int hki_folder_make(const char *path)
{
    struct stat s;
    if (mkdir(path, 0777) && errno != EEXIST) return -errno;
    if (stat(path, &s)) return -errno;
    if (!S_ISDIR(s.st_mode)) return -ENOTDIR;
    return access(path, W_OK | X_OK) ? -errno : 0;
}

int hki_file_create(const char *path)
{
    hki_reserve_stdio();
    const int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0666);
    return fd < 0 ? -errno : fd;
}

int hki_file_write(int fd, const void *bytes, size_t n)
{
    const uint8_t *p = bytes;
    while (n) {
        const ssize_t r = HKI_RETRY(write(fd, p, n));
        if (r <= 0) return r ? -errno : -EIO;
        p += r;
        n -= (size_t)r;
    }
    return 0;
}

ssize_t hki_file_read(const char *path, void *bytes, size_t most, hki_file_facts *facts)
{
    struct stat s = {0};
    size_t got = 0;
    int error = 0;
    const int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY);
    if (fd < 0) return -errno;
    if (fstat(fd, &s)) error = errno;
    *facts = (hki_file_facts){.owner = s.st_uid,
                              .mode = s.st_mode & 07777,
                              .regular = S_ISREG(s.st_mode),
                              .bytes = (size_t)s.st_size};
    while (!error && facts->regular && got < most) {
        const ssize_t n = HKI_RETRY(read(fd, (char *)bytes + got, most - got));
        if (n == 0) break;
        if (n > 0) got += (size_t)n;
        if (n < 0) error = errno;
    }
    close(fd);
    return error ? -error : (ssize_t)got;
}

int hki_file_scan(const char *path, const char *format, ...)
{
    FILE *f = fopen(path, "re");
    if (!f) return EOF;
    va_list args;
    va_start(args, format);
    const int n = vfscanf(f, format, args);
    va_end(args);
    fclose(f);
    return n;
}

int hki_set_nonblocking(int fd)
{
    const int flags = fcntl(fd, F_GETFL);
    return flags < 0 || fcntl(fd, F_SETFL, flags | O_NONBLOCK) ? -errno : 0;
}

void hki_sleep_us(int fd, uint32_t us)
{
    struct pollfd p = {.fd = fd, .events = POLLIN};
    ppoll(&p, 1, &(struct timespec){.tv_nsec = 1000L * us}, NULL);
}

int hki_poll_fd(int fd, bool write, uint64_t deadline_us)
{
    struct pollfd p = {.fd = fd, .events = write ? POLLOUT : POLLIN};
    for (;;) {
        const uint64_t now = hki_now_us();
        const uint64_t left_us = now < deadline_us ? deadline_us - now : 0;
        const int ms = (int)((hki_min(left_us, HKI_CLOCK_SLICE_US) + 999) / 1000);
        const int r = poll(&p, 1, ms); /* an error, of signals or little memory, passes */
        if (r > 0) return 1;
        if (now >= deadline_us) return 0;
    }
}
