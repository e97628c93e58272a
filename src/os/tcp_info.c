/* SPDX-License-Identifier: Apache-2.0
 * Reads TCP_INFO with the kernel's header, because glibc's lacks tcpi_min_rtt. */
#include "os/tcp_info.h"

#include "os/os.h"

#include <linux/tcp.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>

static struct tcp_info info_of(int fd)
{
    struct tcp_info info = {0};
    (void)getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info});
    if (info.tcpi_min_rtt == UINT32_MAX) info.tcpi_min_rtt = 0;
    return info;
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
    char line[96], *rest = line;
    size_t bytes = 0;
    FILE *file = fopen(path, "re");
    if (file && fgets(line, sizeof line, file))
        for (int i = 0; i < 3; i++)
            bytes = strtoul(rest, &rest, 10);
    if (file) fclose(file);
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
