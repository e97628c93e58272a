/* SPDX-License-Identifier: Apache-2.0
 *
 * The only room that calls the kernel: clock, random numbers, CPUs, memory files, sockets. It
 * decides nothing, and keeps no state except caches. Functions that return int return a descriptor
 * or 0 on success, and -errno on failure. Descriptors are close-on-exec, and sockets are
 * non-blocking.
 *
 * Any thread may call these functions. A descriptor that they are given stays the caller's, and one
 * that they return becomes the caller's. */
#ifndef HKI_OS_H
#define HKI_OS_H

#include "base/base.h"
#include "os/env.h"

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/types.h>

/* Repeats a system call that a signal has interrupted. Only glibc has TEMP_FAILURE_RETRY. */
#define HKI_RETRY(call)                                                                            \
    __extension__({                                                                                \
        ssize_t result_;                                                                           \
        do                                                                                         \
            result_ = (call);                                                                      \
        while (result_ < 0 && errno == EINTR);                                                     \
        result_;                                                                                   \
    })

/* ---- Time, chance, processors */
HKI_EXPORT uint64_t hki_now_us(void); /* for timeouts: stands still in a suspension (os/clock.h) */
HKI_EXPORT uint64_t hki_now_ns(void); /* CLOCK_MONOTONIC */
uint64_t hki_unix_ns(void);        /* CLOCK_REALTIME */
uint64_t hki_clock_ns(clockid_t);  /* 0 for the CPU-time clock of a thread that has ended */
uint64_t hki_thread_cpu_ns(void);  /* CPU time of the calling thread; a system call */
uint64_t hki_cpu_ns_of(pthread_t); /* of another, which has not been joined */
static inline void hki_pause(void)
{
#if defined __x86_64__
    __builtin_ia32_pause();
#elif defined __aarch64__
    __asm__ volatile("isb" ::: "memory");
#endif
}
void hki_yield(void);
/* Makes this process take part in hki_fence_all of others; false: the kernel has no membarrier. */
bool hki_fence_join(void);
/* A full fence on every CPU that runs a thread of a process that has joined: some microseconds. */
void hki_fence_all(void);
void hki_random(void *buf, size_t n);
uint32_t hki_cpus(void);           /* this process may use: affinity, cgroup quota; at least 1 */
size_t hki_cache_bytes(void);      /* of this CPU's last-level cache, or a guess */
uint32_t hki_cache_cpus(uint32_t *of); /* that share it; UINT32_MAX: not known. of: all CPUs */
uint32_t hki_affinity(uint64_t *mask); /* mask: NULL, or 16 words that gain CPUs modulo 1024 */
uint32_t hki_cpu_model(char name[64]); /* returns how many CPUs there are, whoever may use them */
HKI_EXPORT uint64_t hki_available_bytes(void); /* of memory, within cgroup limits; 0: not known */

/* ---- Who am I */
void hki_hostname(char out[64]);
/* Processes with equal keys have one kernel and one network namespace or, where the kernel has no
 * boot id, one host name. Clones of a virtual machine have equal keys too (bootstrap/clones.c). */
uint64_t hki_machine_key(void);
uint64_t hki_host_key(void);    /* the same, unless HOCKET_HOST_KEY pretends */
uint64_t hki_process_key(void); /* tells this process from all others */
uint32_t hki_thread_id(void);   /* as the system names it */

/* Raises the soft limit of open files (`ulimit -Sn`) of this process to the hard one. */
void hki_allow_descriptors(void);
/* Precedes the creation of a descriptor, which must not become standard input, output or error. */
void hki_reserve_stdio(void);
/* Does that error of a call say that no descriptor is left? */
static inline bool hki_no_descriptor(int error) { return error == -EMFILE || error == -ENFILE; }
/* What to do if `more` are needed, in a message's words: "raise `ulimit -n` from 64 to 106". */
void hki_descriptors_remedy(uint32_t more, char out[64]);
uint64_t hki_descriptor_limit(void);       /* `ulimit -n` */
uint64_t hki_resource_limit(int resource); /* the soft one of RLIMIT_*; UINT64_MAX: none */

#define HKI_WHY 96
/* Why the system refused something, and what to do: "Too many open files: raise `ulimit -n`".
 * error: as these functions return it. */
void hki_why_text(int error, char out[HKI_WHY]);

/* ---- Plain files */
/* Formats a short path, as in /proc or /sys. It is valid until the end of the enclosing block. */
#define HKI_PATH(...) hki_format_path((char[256]){0}, __VA_ARGS__)
HKI_EXPORT const char *hki_format_path(char out[256], const char *, ...)
    __attribute__((format(printf, 2, 3)));
/* One that is there already will do, if it can be written to. */
int hki_folder_make(const char *path);
int hki_file_create(const char *path);                   /* to be written, emptied if it is there */
int hki_file_write(int fd, const void *bytes, size_t n); /* all of it, whatever time that takes */
typedef struct hki_file_facts {
    uint32_t owner, mode; /* mode: the rights, as chmod has them */
    bool regular;         /* no folder, device or pipe */
    size_t bytes;
} hki_file_facts;
/* The first `most` bytes of a file, if it is a regular one: how many there are, or -errno. */
HKI_EXPORT ssize_t hki_file_read(const char *path, void *bytes, size_t most, hki_file_facts *);
/* Applies fscanf to the start of a file. Returns EOF if the file cannot be opened. */
HKI_EXPORT int hki_file_scan(const char *, const char *, ...) __attribute__((format(scanf, 2, 3)));

/* ---- Shared memory files */
/* A sealed memory file of that size (sparse); -errno if the kernel refuses. */
int hki_memfd(size_t bytes);
bool hki_memfd_is(int fd, const char *name); /* was it created with this name? */
void *hki_map_shared(int fd, size_t bytes, bool writable); /* NULL on failure */
/* Only if it cannot shrink, so it is safe to touch: `most` bytes of it, or all *bytes it has. */
void *hki_map_shared_if_sealed(int fd, size_t most, size_t *bytes);
void *hki_map_private(size_t bytes); /* zeroed, shared with nobody (but fork children) */
/* Zeroed, for keys: in no core dump, and empty in forked children. hki_unmap_keys wipes it. */
void *hki_map_keys(size_t bytes);
void hki_unmap_keys(void *, size_t bytes);
void hki_unmap(void *, size_t bytes);
/* Gives the whole pages of a range of a shared mapping back; they read as zero after. false: the
 * system refuses. */
bool hki_punch(void *, size_t bytes);
size_t hki_page(void);
/* Largest sensible address range for one memory file: RAM, at most 64 GiB, less under `ulimit -v`
 * and `ulimit -f`. remedy, if not NULL: what to do if this is too little, in a message's words. */
size_t hki_segment_limit(const char **remedy);
bool hki_address_space_limited(void); /* by `ulimit -v` */
/* A lock on the file that the kernel drops when this process ends (record lock: not inherited by
 * fork). */
int hki_life_lock(int fd);
/* The process that holds the life lock of this file; 0: none, as the one that made it has ended;
 * -1: one that this process cannot name. Not for the file of our own process. */
int hki_life_holder(int fd);
bool hki_process_stopped(int pid); /* by a signal or a debugger */
/* Is it known to have ended? Also if nobody has waited for it. */
bool hki_process_ended(int pid);
/* Returns the signal that killed a process, which need not be a child, or -1 - code if it exited.
 * Returns 0 if it is still running, or if its parent has already reaped it. */
int32_t hki_exit_status(int pid);
/* Processes of a machine with equal numbers know each other by the same pids; 0: not known. */
uint64_t hki_pid_namespace(void);

/* What the pages at an address are. */
typedef struct hki_mapping {
    uint64_t start, end, offset, inode; /* inode 0: no file */
    bool shared, readable;
    bool plain; /* private, readable, writable, no file, no stack: memory as malloc gives it */
} hki_mapping;
/* With it hki_mapping_at is a system call, no search through a file; -1: before Linux 6.11. */
int hki_maps_open(void);
bool hki_mapping_at(int maps, const void *address, hki_mapping *);
uint64_t hki_inode(int fd);
/* Whole pages in the place of whatever is mapped there. */
bool hki_map_over(void *at, size_t bytes, int fd, uint64_t offset);
/* A copy of that part of the file, which is mapped there. Other threads may write meanwhile. */
bool hki_map_unshared(void *at, size_t bytes, int fd, uint64_t offset);
bool hki_map_private_over(void *at, size_t bytes); /* a copy; other threads may read meanwhile */
/* The pages of a shared mapping, which stays, in the place of whatever is mapped at `at`. */
bool hki_map_again(void *at, void *shared, size_t bytes);

/* ---- Local sockets (abstract names: nothing in the file system) */
int hki_unix_listen(const char *name, int backlog);
int hki_unix_connect(const char *name);
/* Does this process's own user have the other end? The kernel says so: of a connection, who has
 * connected or who listens. *uid: who it is. */
bool hki_same_user(int sock, uint32_t *uid);
/* The process that has the other end of a local connection; 0: one that this one cannot name. */
int hki_sock_pid(int sock);
#define HKI_FDS 64 /* descriptors in one message at most */
int hki_send_fds(int sock, const int *fds, size_t count, const void *note, size_t n);
/* The first descriptors are the caller's even on failure; -1: no more arrived. */
int hki_recv_fds(int sock, int *fds, size_t count, void *note, size_t n, uint64_t deadline_us);

/* ---- Doorbells: doorbell.c */
/* Opens one under a random name, which is written to name. */
int hki_bell_open(char name[32]);
void hki_bell_ring(int fd, const char *name);
bool hki_bell_is_elsewhere(int fd, const char *name); /* Rings it; true: this kernel has none. */
bool hki_bell_clear(int fd); /* had it rung? */

/* ---- TCP */
/* Listens on addr ("" = any) and *port (0 = any, or within HOCKET_PORT_RANGE); *port becomes the
 * port. */
int hki_tcp_listen(const char *addr, uint16_t *port, int backlog);
/* The same for a bootstrap: with small packets, and from the top of HOCKET_PORT_RANGE. */
int hki_tcp_listen_high(const char *addr, uint16_t *port, int backlog);
/* Starts to connect; finished when writable (hki_tcp_connected). */
int hki_tcp_dial(const char *addr, uint16_t port);
int hki_tcp_connected(int fd); /* 0, -EINPROGRESS or the error */
int hki_accept(int fd);
bool hki_sock_has_ended(int fd); /* Returns whether a FIN or a reset has come, even behind input. */
/* Bytes that the other host has not taken yet; it does so for a process that stands still, too. */
size_t hki_tcp_unsent(int fd);
size_t hki_tcp_untransmitted(int fd); /* Returns how many of them have yet to be sent once. */
void hki_tcp_probe(int fd); /* Sends keepalive probes after each idle second from now on. */
void hki_sock_send_buffer(int fd, size_t bytes); /* as far as the system allows */
/* Returns the smaller of the two buffer sizes that were set, as the kernel has granted it. */
size_t hki_sock_buffer_bytes(int fd);
void hki_tcp_tune(int fd, uint64_t pace_bytes_per_s);
/* Numeric addresses of `host`, one per entry; returns how many. */
int hki_resolve(const char *host, char out[][64], int max);
/* The two ends of a TCP connection; "" for other sockets. */
void hki_tcp_ends(int fd, char here[64], char there[64]);
bool hki_address_is_local(const char *addr);
bool hki_address_is_numeric(const char *addr);
bool hki_address_is_loopback(const char *addr); /* false for a name */
/* An IPv4 or IPv6 address as 16 bytes (RFC 4291, 2.5.5.2), and back; zeros for "". */
void hki_address_pack(const char *addr, uint8_t out[16]);
void hki_address_unpack(const uint8_t in[16], char out[64]);

/* ---- Network interfaces: bytes that each has moved since the machine started, for everybody; its
 * link in bytes per second, 0 = unknown */
typedef struct hki_interface {
    char name[16];
    uint64_t sent, received, link;
} hki_interface;
size_t hki_interfaces(hki_interface *, size_t max); /* how many */
uint64_t hki_link_rate(const char *name);           /* `link` of one */

/* ---- Streams */
/* Bytes moved, 0 if it would block, -errno (-EPIPE at end of file). */
ssize_t hki_sock_read(int fd, void *buf, size_t n);
ssize_t hki_sock_read2(int fd, void *a, size_t an, void *b, size_t bn);
ssize_t hki_sock_write(int fd, const void *buf, size_t n);
ssize_t hki_sock_write2(int fd, const void *a, size_t an, const void *b, size_t bn);
/* All n bytes by the deadline: 0, -ETIMEDOUT, -EPIPE or another error. */
int hki_read_full(int fd, void *buf, size_t n, uint64_t deadline_us);
int hki_write_full(int fd, const void *buf, size_t n, uint64_t deadline_us);
/* Waits until fd is readable (or writable): 1, 0 at the deadline. */
HKI_EXPORT int hki_poll_fd(int fd, bool write, uint64_t deadline_us);
int hki_set_nonblocking(int fd); /* for a descriptor that a library has opened */
HKI_EXPORT void hki_close(int fd); /* nothing if it is negative */

/* ---- Readiness of many descriptors */
HKI_EXPORT int hki_epoll(void);
HKI_EXPORT int hki_epoll_add(int ep, int fd, bool in, bool out, uint64_t data);
int hki_epoll_mod(int ep, int fd, bool in, bool out, uint64_t data);
HKI_EXPORT void hki_epoll_del(int ep, int fd);
/* Sleeps up to ms; fills data[] of ready ones, returns how many. */
HKI_EXPORT int hki_epoll_wait(int ep, uint64_t *data, int max, int ms);
/* Sleeps for less than a second, or until the descriptor (-1: none) is readable. */
void hki_sleep_us(int fd, uint32_t us);

#endif
