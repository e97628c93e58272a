/* SPDX-License-Identifier: Apache-2.0
 * Reads TCP_INFO with the kernel's header, because glibc's lacks tcpi_min_rtt. */
#include "os/tcp_info.h"

#include "os/os.h"

#include <errno.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <sys/socket.h>

static struct tcp_info info_of(int fd)
{
    struct tcp_info info = {0};
    (void)getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info});
    if (info.tcpi_min_rtt == UINT32_MAX) info.tcpi_min_rtt = 0;
    return info;
}

bool hki_tcp_read_sample(int fd, hki_tcp_sample *out)
{
    const struct tcp_info info = info_of(fd);
    if (!info.tcpi_snd_mss || !info.tcpi_segs_in) return false;
    const size_t queued = info.tcpi_unacked ? hki_tcp_unsent(fd) : 0;
    *out = (hki_tcp_sample){
        .acked_bytes = info.tcpi_bytes_acked,
        .busy_us = info.tcpi_busy_time - info.tcpi_rwnd_limited,
        .segments = info.tcpi_data_segs_out,
        .retransmissions = info.tcpi_total_retrans,
        .duplicates = info.tcpi_dsack_dups,
        .in_flight_bytes = (uint32_t)(queued - hki_min(queued, info.tcpi_notsent_bytes)),
        .unsent_bytes = info.tcpi_notsent_bytes,
        .window_bytes = info.tcpi_snd_wnd,
        .mss = info.tcpi_snd_mss,
        .mtu = info.tcpi_pmtu,
        .rtt_us = info.tcpi_rtt,
        .min_rtt_us = info.tcpi_min_rtt,
        .last_sent_ms = info.tcpi_last_data_sent,
        .last_received_ms = info.tcpi_last_data_recv,
        .idle_ms = (uint32_t)hki_min(info.tcpi_last_data_sent, info.tcpi_last_data_recv),
        .delivery_rate = info.tcpi_delivery_rate};
    return true;
}

bool hki_tcp_has_received(int fd) { return info_of(fd).tcpi_data_segs_in; }

int hki_tcp_peek(int fd)
{
    uint8_t byte;
    const ssize_t n = recv(fd, &byte, 1, MSG_DONTWAIT | MSG_PEEK);
    if (n >= 0) return n ? 1 : -EPIPE;
    return errno == EAGAIN || errno == EINTR ? 0 : -errno;
}

uint32_t hki_tcp_least_rtt_us(int fd) { return info_of(fd).tcpi_min_rtt; }

bool hki_tcp_acknowledging(int fd)
{
    const struct tcp_info info = info_of(fd);
    return !info.tcpi_retransmits && info.tcpi_last_ack_recv < info.tcpi_min_rtt / 1000;
}

uint64_t hki_tcp_window_rate(int fd)
{
    const struct tcp_info info = info_of(fd);
    const uint64_t window = (uint64_t)info.tcpi_snd_cwnd * info.tcpi_snd_mss;
    return info.tcpi_rtt ? window * 1000000 / info.tcpi_rtt : 0;
}

/* Returns the last of the three numbers in tcp_rmem or tcp_wmem (tcp(7)). */
static size_t autotuning_limit(const char *path)
{
    size_t bytes = 0;
    hki_file_scan(path, "%*s %*s %19zu", &bytes);
    return bytes ? bytes : (size_t)4 << 20;
}

size_t hki_tcp_window_bytes(void)
{
    uint64_t fixed;
    if (hki_env_value("HOCKET_SOCKBUF", NULL, &fixed, (char[160]){0}) && fixed) return fixed;
    const size_t limit = hki_min(autotuning_limit("/proc/sys/net/ipv4/tcp_wmem"),
                                 autotuning_limit("/proc/sys/net/ipv4/tcp_rmem"));
    return (limit + 1) / 2; /* the kernel's overhead can take the other half */
}
