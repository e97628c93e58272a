/* SPDX-License-Identifier: Apache-2.0
 * Reads TCP_INFO with the kernel's header, because glibc's lacks tcpi_min_rtt. */
#include "os/tcp_rtt.h"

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

uint64_t hki_tcp_least_rtt_us(int fd) { return info_of(fd).tcpi_min_rtt; }

bool hki_tcp_acknowledging(int fd)
{
    const struct tcp_info info = info_of(fd);
    return !info.tcpi_retransmits && info.tcpi_last_ack_recv < info.tcpi_min_rtt / 1000;
}
