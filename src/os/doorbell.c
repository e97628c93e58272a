/* SPDX-License-Identifier: Apache-2.0
 * Doorbells wake processes that sleep. Each process has one, an abstract datagram socket, and
 * sleeps until it rings (engine/wait.c). A rank that sends to a sleeping one rings its doorbell
 * (net/shm/shm_port.h). */
#include "os/sock.h"

#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>

int hki_bell_open(char name[32])
{
    const int fd = hki_socket(AF_UNIX, SOCK_DGRAM);
    if (fd < 0) return fd;
    /* gVisor cannot autobind. Nobody can guess this name and take it first. */
    uint64_t random;
    hki_random(&random, sizeof random);
    snprintf(name, 32, "hocket-bell-%016llx", (unsigned long long)random);
    struct sockaddr_un a;
    const socklen_t n = hki_unix_name(&a, name);
    return bind(fd, (struct sockaddr *)&a, n) ? hki_close_failed(fd) : fd;
}

/* If the queue is full, the bell is ringing already. If the socket does not exist, nobody sleeps
 * there. */
void hki_bell_ring(int fd, const char *name) { hki_bell_is_elsewhere(fd, name); }

bool hki_bell_is_elsewhere(int fd, const char *name)
{
    struct sockaddr_un a;
    const socklen_t n = hki_unix_name(&a, name);
    return HKI_RETRY(sendto(fd, "", 1, MSG_DONTWAIT | MSG_NOSIGNAL, (struct sockaddr *)&a, n)) <
               0 &&
           errno == ECONNREFUSED;
}

bool hki_bell_clear(int fd)
{
    char b[8];
    bool rung = false;
    while (recv(fd, b, sizeof b, MSG_DONTWAIT) >= 0)
        rung = true;
    return rung;
}
