/* SPDX-License-Identifier: Apache-2.0
 *
 * The baseline for TCP: one busy-polled loopback connection between two ranks, without framing. */
#ifndef BENCH_PLAIN_SOCKET_H
#define BENCH_PLAIN_SOCKET_H

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include "harness.h"

/* Connects the two ranks, which must both call it. The library only passes the port number. */
static int plain_socket_connect(void)
{
    require(ranks == 2, "the plain-socket patterns need 2 ranks");
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct sockaddr *const generic = (struct sockaddr *)&address;
    socklen_t length = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (rank == 0)
        require(!bind(fd, generic, length) && !listen(fd, 1) && !getsockname(fd, generic, &length),
                "cannot listen on loopback");
    address.sin_port = (in_port_t)max_of_ranks(address.sin_port);
    if (rank == 0) {
        const int listener = fd;
        fd = accept(listener, NULL, NULL);
        close(listener);
    } else {
        require(!connect(fd, generic, length), "cannot connect over loopback");
    }
    const int on = 1;
    require(!setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on), "cannot set TCP_NODELAY");
    return fd;
}

/* Returns the bytes that a nonblocking send or recv moved, given its result. */
static size_t plain_socket_moved(ssize_t result)
{
    require(result > 0 || (result < 0 && (errno == EAGAIN || errno == EINTR)),
            "the plain socket failed");
    return result > 0 ? (size_t)result : 0;
}

/* Sends and receives at the same time. Either size may be 0. Connects on the first call. */
static void plain_socket_transfer(const void *in, size_t in_bytes, void *out, size_t out_bytes)
{
    static int fd = -1;
    if (fd < 0) fd = plain_socket_connect();
    for (size_t sent = 0, received = 0; sent < in_bytes || received < out_bytes;) {
        if (sent < in_bytes)
            sent += plain_socket_moved(
                send(fd, (const char *)in + sent, in_bytes - sent, MSG_DONTWAIT | MSG_NOSIGNAL));
        if (received < out_bytes)
            received += plain_socket_moved(
                recv(fd, (char *)out + received, out_bytes - received, MSG_DONTWAIT));
    }
}

#endif
