/* SPDX-License-Identifier: Apache-2.0
 * Sockets: local and TCP streams with time limits, passing of descriptors, epoll. */
#include "os/sock.h"

#include "os/clock.h"

#include <arpa/inet.h>
#include <errno.h>
#include <linux/sockios.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <unistd.h>

void hki_close(int fd)
{
    if (fd >= 0) close(fd);
}

int hki_socket(int family, int type)
{
    hki_reserve_stdio();
    const int fd = socket(family, type | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    return fd < 0 ? -errno : fd;
}

/* ---- Local */

uint32_t hki_unix_name(struct sockaddr_un *a, const char *name)
{
    memset(a, 0, sizeof *a);
    a->sun_family = AF_UNIX;
    const size_t n = strnlen(name, sizeof a->sun_path - 2);
    memcpy(a->sun_path + 1, name, n);
    return (uint32_t)(offsetof(struct sockaddr_un, sun_path) + 1 + n);
}

int hki_unix_listen(const char *name, int backlog)
{
    struct sockaddr_un a;
    const socklen_t n = hki_unix_name(&a, name);
    const int fd = hki_socket(AF_UNIX, SOCK_STREAM);
    if (fd < 0) return fd;
    if (bind(fd, (struct sockaddr *)&a, n) || listen(fd, backlog)) return hki_close_failed(fd);
    return fd;
}

int hki_unix_connect(const char *name)
{
    struct sockaddr_un a;
    const socklen_t n = hki_unix_name(&a, name);
    const int fd = hki_socket(AF_UNIX, SOCK_STREAM);
    if (fd < 0) return fd;
    if (connect(fd, (struct sockaddr *)&a, n))
        return hki_close_failed(fd); /* local: done at once, or EAGAIN when the backlog is full */
    return fd;
}

/* In a user namespace that does not map all ids, every unmapped user looks like this one. Then the
 * id proves nothing, even if it is this process's own. */
static bool is_anybody(uint32_t uid)
{
    unsigned overflow = 65534, first = 1, there = 0, count = 0;
    hki_file_scan("/proc/sys/kernel/overflowuid", "%u", &overflow);
    if (uid != overflow) return false;
    hki_file_scan("/proc/self/uid_map", "%u %u %u", &first, &there, &count);
    return first != 0 || count != UINT32_MAX;
}

bool hki_same_user(int sock, uint32_t *uid)
{
    struct ucred peer = {.uid = UINT32_MAX};
    socklen_t n = sizeof peer;
    const bool known = !getsockopt(sock, SOL_SOCKET, SO_PEERCRED, &peer, &n);
    *uid = peer.uid;
    return known && peer.uid == geteuid() && !is_anybody(peer.uid);
}

int hki_sock_pid(int sock)
{
    struct ucred peer = {0};
    socklen_t n = sizeof peer;
    return getsockopt(sock, SOL_SOCKET, SO_PEERCRED, &peer, &n) ? 0 : peer.pid;
}

/* Room for the descriptors of a message. */
typedef union fd_room {
    struct cmsghdr h;
    char room[CMSG_SPACE(HKI_FDS * sizeof(int))];
} fd_room;

int hki_send_fds(int sock, const int *fds, size_t count, const void *note, size_t n)
{
    struct iovec io = {.iov_base = (void *)(uintptr_t)note, .iov_len = n};
    struct msghdr m = {.msg_iov = &io, .msg_iovlen = 1};
    fd_room c;
    HKI_ASSERT(count <= HKI_FDS);
    memset(&c, 0, sizeof c);
    if (count) {
        m.msg_control = c.room;
        m.msg_controllen = CMSG_SPACE(count * sizeof *fds);
        c.h.cmsg_level = SOL_SOCKET;
        c.h.cmsg_type = SCM_RIGHTS;
        c.h.cmsg_len = CMSG_LEN(count * sizeof *fds);
        memcpy(CMSG_DATA(&c.h), fds, count * sizeof *fds);
    }
    ssize_t r;
    do
        r = sendmsg(sock, &m, MSG_NOSIGNAL);
    while (r < 0 && (errno == EINTR ||
                     (errno == EAGAIN && hki_poll_fd(sock, true, hki_now_us() + 5000000) == 1)));
    return r < 0 ? -errno : r == (ssize_t)n ? 0 : -EMSGSIZE;
}

/* Alignment leaves room for one more than was asked for, which the kernel uses: it is closed. */
static void take_fds(struct msghdr *m, int *fds, size_t count)
{
    size_t got = 0;
    for (struct cmsghdr *h = CMSG_FIRSTHDR(m); h; h = CMSG_NXTHDR(m, h))
        for (size_t at = 0; h->cmsg_level == SOL_SOCKET && h->cmsg_type == SCM_RIGHTS &&
                            CMSG_LEN(at + sizeof(int)) <= h->cmsg_len;
             at += sizeof(int)) {
            int fd;
            memcpy(&fd, CMSG_DATA(h) + at, sizeof fd);
            if (got < count)
                fds[got++] = fd;
            else
                hki_close(fd);
        }
}

int hki_recv_fds(int sock, int *fds, size_t count, void *note, size_t n, uint64_t deadline_us)
{
    struct iovec io = {.iov_base = note, .iov_len = n};
    fd_room c;
    HKI_ASSERT(count <= HKI_FDS);
    struct msghdr m = {.msg_iov = &io,
                       .msg_iovlen = 1,
                       .msg_control = c.room,
                       .msg_controllen = CMSG_SPACE(count * sizeof *fds)};
    for (size_t i = 0; i < count; i++)
        fds[i] = -1;
    if (hki_poll_fd(sock, false, deadline_us) != 1) return -ETIMEDOUT;
    hki_reserve_stdio();
    const ssize_t r = HKI_RETRY(recvmsg(sock, &m, MSG_CMSG_CLOEXEC));
    if (r < 0) return -errno;
    take_fds(&m, fds, count);
    return r == (ssize_t)n ? 0 : r == 0 ? -EPIPE : -EMSGSIZE;
}

/* ---- TCP */

typedef union ip_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
} ip_address;

/* Parses a numeric address. Returns its length, or 0 if it is neither IPv4 nor IPv6. */
static socklen_t numeric(const char *addr, uint16_t port, ip_address *out)
{
    out->v4 = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port)};
    if (inet_pton(AF_INET, addr, &out->v4.sin_addr) == 1) return sizeof out->v4;
    out->v6 = (struct sockaddr_in6){.sin6_family = AF_INET6, .sin6_port = htons(port)};
    return inet_pton(AF_INET6, addr, &out->v6.sin6_addr) == 1 ? sizeof out->v6 : 0;
}

/* Who connects speaks first. The kernel keeps a connection to itself until it has said something,
 * or for this long, so silent ones are in nobody's way. */
#define SILENT_S 3

/* Before the handshake, which settles the segment size by them: set later, a window smaller than a
 * segment crawls. */
static void size_buffers(int fd)
{
    char error[160];
    uint64_t bytes;
    if (!hki_env_value("HOCKET_SOCKBUF", NULL, &bytes, error) || !bytes) return;
    const int n = (int)bytes;
    setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &n, sizeof n);
    setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &n, sizeof n);
}

static int listen_on(const char *addr, uint16_t wanted, int backlog, uint16_t *port)
{
    ip_address a;
    const socklen_t n = numeric(addr, wanted, &a);
    if (!n) return -EINVAL;
    const int one = 1, no = 0, silent = SILENT_S;
    const int fd = hki_socket(a.any.sa_family, SOCK_STREAM);
    if (fd < 0) return fd;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
    if (a.any.sa_family == AF_INET6) setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &no, sizeof no);
    setsockopt(fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &silent, sizeof silent);
    size_buffers(fd); /* accepted sockets inherit them */
    if (bind(fd, &a.any, n) || listen(fd, backlog) || getsockname(fd, &a.any, &(socklen_t){n}))
        return hki_close_failed(fd);
    *port = ntohs(a.any.sa_family == AF_INET6 ? a.v6.sin6_port : a.v4.sin_port);
    return fd;
}

/* Ignores what follows the range, as in "5000-5100/tcp". */
static bool parse_ports(const char *text, uint64_t *first, uint64_t *last)
{
    char range[64];
    size_t n = strcspn(text, "-:");
    n += strspn(text + n, "-:+ \t");
    n += strspn(text + n, "0123456789");
    snprintf(range, sizeof range, "%.*s", (int)n, text);
    return hki_parse_range(range, first, last) && *first && *last <= 65535;
}

static int listen_in_range(const char *addr, uint16_t *port, int backlog, bool descending)
{
    uint64_t first = *port, last = *port;
    const char *range = hki_env_text("HOCKET_PORT_RANGE", NULL);
    if (!*port && !hki_is_off(range) && !parse_ports(range, &first, &last)) return -EINVAL;
    int fd = -EADDRINUSE;
    for (uint64_t i = 0; first + i <= last && fd == -EADDRINUSE; i++) {
        const uint64_t p = descending ? last - i : first + i;
        fd = listen_on(*addr ? addr : "::", (uint16_t)p, backlog, port); /* all: IPv4 too */
        const bool no_ipv6 = fd == -EAFNOSUPPORT || fd == -EADDRNOTAVAIL;
        if (!*addr && no_ipv6) fd = listen_on("0.0.0.0", (uint16_t)p, backlog, port);
    }
    return fd;
}

int hki_tcp_listen(const char *addr, uint16_t *port, int backlog)
{
    return listen_in_range(addr, port, backlog, false);
}

int hki_tcp_listen_high(const char *addr, uint16_t *port, int backlog)
{
    const int fd = listen_in_range(addr, port, backlog, true);
    /* Its packets fit any path. So a wrong MTU shows on data connections, which diagnose it. */
    if (fd >= 0) setsockopt(fd, IPPROTO_TCP, TCP_MAXSEG, &(int){536}, sizeof(int));
    return fd;
}

int hki_tcp_dial(const char *addr, uint16_t port)
{
    ip_address a;
    const socklen_t n = numeric(addr, port, &a);
    if (!n) return -EINVAL;
    const int fd = hki_socket(a.any.sa_family, SOCK_STREAM);
    if (fd < 0) return fd;
    hki_tcp_tune(fd, 0);
    size_buffers(fd);
    if (connect(fd, &a.any, n) && errno != EINPROGRESS) return hki_close_failed(fd);
    return fd;
}

int hki_tcp_connected(int fd)
{
    struct pollfd p = {.fd = fd, .events = POLLOUT};
    if (poll(&p, 1, 0) != 1) return -EINPROGRESS;
    int e = 0;
    socklen_t n = sizeof e;
    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &e, &n)) return -errno;
    return -e;
}

int hki_accept(int fd)
{
    hki_reserve_stdio();
    int s;
    do
        s = accept4(fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
    while (s < 0 && (errno == EINTR || errno == ECONNABORTED));
    return s < 0 ? -errno : s;
}

bool hki_sock_has_ended(int fd)
{
    return poll(&(struct pollfd){.fd = fd, .events = POLLRDHUP}, 1, 0) > 0;
}

size_t hki_tcp_unsent(int fd)
{
    int n = 0;
    return ioctl(fd, SIOCOUTQ, &n) || n < 0 ? 0 : (size_t)n;
}

size_t hki_tcp_untransmitted(int fd)
{
    int n = 0;
    return ioctl(fd, SIOCOUTQNSD, &n) || n < 0 ? 0 : (size_t)n;
}

void hki_tcp_probe(int fd)
{
    const int second = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &second, sizeof second);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &second, sizeof second);
}

void hki_sock_send_buffer(int fd, size_t bytes)
{
    setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &(int){(int)bytes}, sizeof(int));
}

size_t hki_sock_buffer_bytes(int fd)
{
    int send = 0, receive = 0;
    getsockopt(fd, SOL_SOCKET, SO_SNDBUF, &send, &(socklen_t){sizeof send});
    getsockopt(fd, SOL_SOCKET, SO_RCVBUF, &receive, &(socklen_t){sizeof receive});
    return hki_min((size_t)send, (size_t)receive) / 2; /* the kernel doubles them: socket(7) */
}

void hki_tcp_tune(int fd, uint64_t pace)
{
    const int one = 1, idle = 30, every = 10, week_ms = 7 * 24 * 3600 * 1000;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &one, sizeof one);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle, sizeof idle);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &every, sizeof every);
    /* Overrides the kernel's limits on keepalive probes and retransmissions (tcp(7)), so that the
     * operation's timeout decides how long an outage may last. */
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &week_ms, sizeof week_ms);
    if (pace) setsockopt(fd, SOL_SOCKET, SO_MAX_PACING_RATE, &pace, sizeof pace);
}

/* false, and "", for what has none. */
static bool numeric_text(const struct sockaddr *a, char out[64])
{
    const bool v4 = a->sa_family == AF_INET, v6 = a->sa_family == AF_INET6;
    const socklen_t n = v4 ? sizeof(struct sockaddr_in) : sizeof(struct sockaddr_in6);
    if ((v4 || v6) && !getnameinfo(a, n, out, 64, NULL, 0, NI_NUMERICHOST)) return true;
    *out = 0;
    return false;
}

int hki_resolve(const char *host, char out[][64], int max)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *list = NULL;
    const int error = getaddrinfo(host, NULL, &hints, &list);
    hki_clock_count_gap(); /* a silent name server takes seconds */
    if (error) return 0;
    int n = 0;
    for (struct addrinfo *a = list; a && n < max; a = a->ai_next)
        n += numeric_text(a->ai_addr, out[n]);
    freeaddrinfo(list);
    return n;
}

/* A dual-stack listener gives IPv4 addresses as IPv4-mapped ones. */
static void unmapped_text(const struct sockaddr *a, char out[64])
{
    if (numeric_text(a, out) && !strncmp(out, "::ffff:", 7)) memmove(out, out + 7, strlen(out) - 6);
}

void hki_tcp_ends(int fd, char here[64], char there[64])
{
    struct sockaddr_storage a;
    socklen_t n = sizeof a;
    *here = *there = 0;
    if (!getsockname(fd, (struct sockaddr *)&a, &n)) unmapped_text((struct sockaddr *)&a, here);
    n = sizeof a;
    if (!getpeername(fd, (struct sockaddr *)&a, &n)) unmapped_text((struct sockaddr *)&a, there);
}

bool hki_address_is_numeric(const char *addr) { return numeric(addr, 0, &(ip_address){0}); }

bool hki_address_is_loopback(const char *addr)
{
    struct in_addr v4;
    struct in6_addr v6;
    if (inet_pton(AF_INET, addr, &v4) == 1) return ntohl(v4.s_addr) >> 24 == 127;
    return inet_pton(AF_INET6, addr, &v6) == 1 && IN6_IS_ADDR_LOOPBACK(&v6);
}

void hki_address_pack(const char *addr, uint8_t out[16])
{
    static const uint8_t mapped[12] = {[10] = 0xff, 0xff};
    memset(out, 0, 16);
    if (inet_pton(AF_INET, addr, out + 12) == 1)
        memcpy(out, mapped, sizeof mapped);
    else
        inet_pton(AF_INET6, addr, out);
}

void hki_address_unpack(const uint8_t in[16], char out[64])
{
    struct in6_addr a;
    memcpy(&a, in, sizeof a);
    *out = 0;
    if (IN6_IS_ADDR_V4MAPPED(&a))
        inet_ntop(AF_INET, in + 12, out, 64);
    else if (!IN6_IS_ADDR_UNSPECIFIED(&a))
        inet_ntop(AF_INET6, in, out, 64);
}

bool hki_address_can_be_bound(const char *addr)
{
    ip_address a;
    const socklen_t n = numeric(addr, 0, &a);
    if (!n) return false;
    const int fd = hki_socket(a.any.sa_family, SOCK_STREAM);
    if (fd < 0) return false;
    const bool ok = !bind(fd, &a.any, n);
    close(fd);
    return ok;
}

/* ---- Streams */

static ssize_t moved(ssize_t r)
{
    if (r > 0) return r;
    if (r == 0) return -EPIPE;
    return errno == EAGAIN || errno == EWOULDBLOCK ? 0 : -errno;
}

ssize_t hki_sock_read(int fd, void *buf, size_t n)
{
    return moved(HKI_RETRY(recv(fd, buf, n, MSG_DONTWAIT)));
}

ssize_t hki_sock_read2(int fd, void *a, size_t an, void *b, size_t bn)
{
    struct iovec io[2] = {{a, an}, {b, bn}};
    struct msghdr m = {.msg_iov = io, .msg_iovlen = 2};
    return moved(HKI_RETRY(recvmsg(fd, &m, MSG_DONTWAIT)));
}

ssize_t hki_sock_write(int fd, const void *buf, size_t n)
{
    return hki_sock_write2(fd, buf, n, NULL, 0);
}

ssize_t hki_sock_write2(int fd, const void *a, size_t an, const void *b, size_t bn)
{
    struct iovec io[2] = {{(void *)(uintptr_t)a, an}, {(void *)(uintptr_t)b, bn}};
    struct msghdr m = {.msg_iov = io, .msg_iovlen = 2};
    const int flags = MSG_DONTWAIT | MSG_NOSIGNAL;
    return moved(HKI_RETRY(bn ? sendmsg(fd, &m, flags) : send(fd, a, an, flags)));
}

int hki_read_full(int fd, void *buf, size_t n, uint64_t deadline_us)
{
    for (char *p = buf; n;) {
        const ssize_t r = hki_sock_read(fd, p, n);
        if (r < 0) return (int)r;
        if (r == 0 && !hki_poll_fd(fd, false, deadline_us)) return -ETIMEDOUT;
        p += r;
        n -= (size_t)r;
    }
    return 0;
}

int hki_write_full(int fd, const void *buf, size_t n, uint64_t deadline_us)
{
    for (const char *p = buf; n;) {
        const ssize_t r = hki_sock_write(fd, p, n);
        if (r < 0) return (int)r;
        if (r == 0 && !hki_poll_fd(fd, true, deadline_us)) return -ETIMEDOUT;
        p += r;
        n -= (size_t)r;
    }
    return 0;
}

/* ---- epoll */

int hki_epoll(void)
{
    hki_reserve_stdio();
    const int ep = epoll_create1(EPOLL_CLOEXEC);
    return ep < 0 ? -errno : ep;
}

static int control(int ep, int what, int fd, bool in, bool out, uint64_t data)
{
    struct epoll_event e = {.events = (in ? EPOLLIN | EPOLLRDHUP : 0u) | (out ? EPOLLOUT : 0u),
                            .data.u64 = data};
    if (!e.events) e.events = EPOLLET; /* errors are always reported: once is enough */
    return epoll_ctl(ep, what, fd, &e) ? -errno : 0;
}

int hki_epoll_add(int ep, int fd, bool in, bool out, uint64_t data)
{
    return control(ep, EPOLL_CTL_ADD, fd, in, out, data);
}
int hki_epoll_mod(int ep, int fd, bool in, bool out, uint64_t data)
{
    return control(ep, EPOLL_CTL_MOD, fd, in, out, data);
}
void hki_epoll_del(int ep, int fd) { control(ep, EPOLL_CTL_DEL, fd, false, false, 0); }

int hki_epoll_wait(int ep, uint64_t *data, int max, int ms)
{
    struct epoll_event e[64];
    const int n = epoll_wait(ep, e, max < 64 ? max : 64, ms);
    for (int i = 0; i < n; i++)
        data[i] = e[i].data.u64;
    return n < 0 ? 0 : n;
}
