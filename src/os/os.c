/* SPDX-License-Identifier: Apache-2.0 */
#include "os/sock.h"

#include "os/pinned.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

void hki_yield(void) { sched_yield(); }

enum {
    FENCE_ALL = 1 << 1,
    FENCE_JOIN = 1 << 2
}; /* MEMBARRIER_CMD_GLOBAL_EXPEDITED and its registration */

bool hki_fence_join(void) { return syscall(SYS_membarrier, FENCE_JOIN, 0, 0) == 0; }
void hki_fence_all(void) { syscall(SYS_membarrier, FENCE_ALL, 0, 0); }

void hki_random(void *buf, size_t n)
{
    unsigned char *p = buf;
    while (n) {
        const ssize_t got = HKI_RETRY(getrandom(p, n, 0));
        HKI_ASSERT(got > 0);
        p += got;
        n -= (size_t)got;
    }
}

uint32_t hki_cpu_model(char name[64])
{
    char line[256];
    strcpy(name, "unknown");
    FILE *f = fopen("/proc/cpuinfo", "re");
    while (f && fgets(line, sizeof line, f) && *line != '\n') /* the first CPU */
        if (sscanf(line, "model name : %63[^\n]", name) == 1 ||
            sscanf(line, "CPU part : %63[^\n]", name) == 1)
            break;
    if (f) fclose(f);
    const long n = sysconf(_SC_NPROCESSORS_CONF);
    return n > 0 ? (uint32_t)n : 1;
}

void hki_hostname(char out[64])
{
    if (gethostname(out, 63)) strcpy(out, "?");
    out[63] = 0;
}

uint64_t hki_host_key(void)
{
    const char *pretend = hki_env("HOCKET_HOST_KEY");
    return pretend ? hki_hash_bytes(1, pretend, strlen(pretend)) : hki_machine_key();
}

uint64_t hki_machine_key(void)
{
    char id[128] = "";
    hki_file_scan("/proc/sys/kernel/random/boot_id", "%63[^ ]", id); /* with its newline */
    if (!*id) {
        /* Older gVisor has no boot id, and namespace numbers that repeat between sandboxes and
         * differ within one. */
        hki_hostname(id);
        return hki_hash_bytes(3, id, strlen(id));
    }
    struct stat ns;
    const uint64_t net = stat("/proc/self/ns/net", &ns) ? 0 : ns.st_ino;
    return hki_mix(hki_hash_bytes(2, id, strlen(id)), net);
}

void hki_allow_descriptors(void)
{
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) || files.rlim_cur == files.rlim_max) return;
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);
}

/* Like a closed descriptor, the placeholder fails reads and writes with EBADF. */
void hki_reserve_stdio(void)
{
    for (int fd = 0; fd <= STDERR_FILENO; fd++) {
        if (fcntl(fd, F_GETFD) >= 0) continue;
        const int placeholder = open("/", O_PATH | O_CLOEXEC);
        if (placeholder > STDERR_FILENO) close(placeholder); /* another thread was first */
    }
}

uint64_t hki_resource_limit(int resource)
{
    struct rlimit l;
    return getrlimit(resource, &l) || l.rlim_cur == RLIM_INFINITY ? UINT64_MAX : l.rlim_cur;
}

uint64_t hki_descriptor_limit(void) { return hki_resource_limit(RLIMIT_NOFILE); }

uint64_t hki_pin_limit(void) { return hki_resource_limit(RLIMIT_MEMLOCK); }

void hki_descriptors_remedy(uint32_t more, char out[64])
{
    const unsigned long long limit = hki_descriptor_limit();
    snprintf(out, 64, "raise `ulimit -n` from %llu to %llu", limit, limit + more);
}

void hki_why_text(int error, char out[HKI_WHY])
{
    const char *remedy = "";
    if (hki_no_descriptor(error)) remedy = ": raise `ulimit -n`";
    if (error == -ENOMEM || error == -ENOBUFS) remedy = ": free memory, or raise `ulimit -v`";
    if (error == -EPERM || error == -EACCES) remedy = ": allow it in this container or sandbox";
    snprintf(out, HKI_WHY, "%.40s%s", strerror(-error), remedy);
}

/* ---- Memory files */

#ifndef MFD_NOEXEC_SEAL
#define MFD_NOEXEC_SEAL 0x0008U
#endif

int hki_memfd(size_t bytes)
{
    hki_reserve_stdio();
    int fd = memfd_create("hocket", MFD_CLOEXEC | MFD_ALLOW_SEALING | MFD_NOEXEC_SEAL);
    if (fd < 0 && errno == EINVAL) fd = memfd_create("hocket", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (fd < 0) return -errno;
    if (ftruncate(fd, (off_t)bytes) ||
        fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL))
        return hki_close_failed(fd);
    return fd;
}

bool hki_memfd_is(int fd, const char *name)
{
    char is[64], want[64];
    const int n = snprintf(want, sizeof want, "/memfd:%s", name);
    return readlink(HKI_PATH("/proc/self/fd/%d", fd), is, sizeof is) >= n &&
           !memcmp(is, want, (size_t)n);
}

static void *map(int fd, size_t bytes, bool writable, int flags)
{
    void *p = mmap(NULL, bytes, PROT_READ | (writable ? PROT_WRITE : 0), flags, fd, 0);
    return p == MAP_FAILED ? NULL : p;
}

void *hki_map_shared(int fd, size_t bytes, bool writable)
{
    struct stat st;
    if (fstat(fd, &st) || st.st_size < 0 || (size_t)st.st_size < bytes)
        return NULL; /* else touching it could raise SIGBUS */
    return map(fd, bytes, writable, MAP_SHARED | MAP_NORESERVE);
}

void *hki_map_shared_if_sealed(int fd, size_t most, size_t *bytes)
{
    struct stat s;
    const int seals = fcntl(fd, F_GET_SEALS);
    if (seals < 0 || !(seals & F_SEAL_SHRINK) || fstat(fd, &s)) return NULL;
    *bytes = (size_t)s.st_size;
    return map(fd, hki_min(*bytes, most), true, MAP_SHARED | MAP_NORESERVE);
}

void *hki_map_private(size_t bytes)
{
    return map(-1, bytes, true, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE);
}

void *hki_map_for_pinning(size_t bytes)
{
    void *p = map(-1, bytes, true, MAP_PRIVATE | MAP_ANONYMOUS);
    if (!p || !madvise(p, bytes, MADV_DONTFORK)) return p;
    munmap(p, bytes);
    return NULL;
}

void *hki_map_keys(size_t bytes)
{
    void *p = map(-1, bytes, true, MAP_PRIVATE | MAP_ANONYMOUS);
    if (!p) return NULL;
    madvise(p, bytes, MADV_DONTDUMP);
    madvise(p, bytes, MADV_WIPEONFORK);
    return p;
}

void hki_unmap_keys(void *p, size_t bytes)
{
    if (!p) return;
    explicit_bzero(p, bytes);
    munmap(p, bytes);
}

void hki_unmap(void *p, size_t bytes)
{
    if (p) munmap(p, bytes);
}

bool hki_punch(void *p, size_t bytes)
{
    HKI_ASSERT((uintptr_t)p % hki_page() == 0); /* the kernel rounds the length up */
    return madvise(p, bytes, MADV_REMOVE) == 0;
}

size_t hki_page(void) { return (size_t)sysconf(_SC_PAGESIZE); }

/* Lowers *limit to a part of a resource limit. Has it been higher? */
static bool lower(size_t *limit, int resource, size_t part)
{
    const uint64_t share = hki_resource_limit(resource) / part;
    if (share >= *limit) return false;
    *limit = (size_t)share;
    return true;
}

size_t hki_segment_limit(const char **remedy)
{
    const char *ignored;
    if (!remedy) remedy = &ignored;
    const size_t page = hki_page(), ram = (size_t)sysconf(_SC_PHYS_PAGES) * page;
    size_t limit = hki_min(ram, (size_t)64 << 30);
    *remedy = "destroy communicators, free shared memory or lower HOCKET_SLOT_BYTES";
    /* A process maps the segments of all ranks of its host. */
    if (lower(&limit, RLIMIT_AS, 64)) *remedy = "raise `ulimit -v`";
    /* A memory file is a file: to make it larger would be a SIGXFSZ. */
    if (lower(&limit, RLIMIT_FSIZE, 1)) *remedy = "raise `ulimit -f`";
#if defined __SANITIZE_THREAD__ || defined __SANITIZE_ADDRESS__
    limit = hki_min(limit, (size_t)1 << 30); /* shadow memory is costly */
#endif
    return limit / page * page;
}

bool hki_address_space_limited(void) { return hki_resource_limit(RLIMIT_AS) != UINT64_MAX; }

int hki_life_lock(int fd)
{
    struct flock l = {.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = 0, .l_len = 1};
    return fcntl(fd, F_SETLK, &l) ? -errno : 0;
}

int hki_life_holder(int fd)
{
    struct flock l = {.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = 0, .l_len = 1};
    if (fcntl(fd, F_GETLK, &l)) return -1;
    if (l.l_type == F_UNLCK) return 0;
    return l.l_pid > 0 ? (int)l.l_pid : -1;
}
