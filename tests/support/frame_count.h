/* SPDX-License-Identifier: Apache-2.0
 *
 * Counts the control frames (ALIVE, WAIT, CALL) that this process sends over unencrypted TCP during
 * a window of time. It replaces send(2), so include it in one file of a program. */
#ifndef TEST_FRAME_COUNT_H
#define TEST_FRAME_COUNT_H

#include <stdatomic.h>
#include <stdint.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

enum { WARM_UP_US = 2000000, WINDOW_US = 2000000 };

static _Atomic uint64_t window_begin_us, control_frames, sent_bytes;

static inline uint64_t clock_us(clockid_t clock)
{
    struct timespec t;
    clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

ssize_t send(int fd, const void *buf, size_t n, int flags)
{
    enum { HEADER = 64, CALL = 2, WAIT = 5, ALIVE = 6 }; /* src/net/tcp/frame.h */
    const ssize_t sent = sendto(fd, buf, n, flags, NULL, 0);
    if (sent > 0) sent_bytes += (uint64_t)sent;
    if (clock_us(CLOCK_MONOTONIC) - window_begin_us >= WINDOW_US) return sent;
    for (ssize_t at = 0; at + HEADER <= sent; at += HEADER) {
        const uint8_t *f = (const uint8_t *)buf + at;
        control_frames += !memcmp(f, "hk", 2) && (f[3] == CALL || f[3] == WAIT || f[3] == ALIVE);
    }
    return sent;
}

#endif
