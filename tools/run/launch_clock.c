/* SPDX-License-Identifier: Apache-2.0
 *
 * A process cannot ask how long it was suspended. So the launcher reads the time once a tick, and
 * counts at most one tick for an interval that ends with SIGCONT or with a poll that overslept.
 * The latter covers the cgroup freezer and debuggers, which send no signal. */
#include "launch.h"

#include <signal.h>

enum { TICK_MS = 100, TICK_US = TICK_MS * 1000, OVERSLEPT_US = 3 * TICK_US };

static sigset_t resume_signal;
static uint64_t last_reading_us, elapsed_us;

static void advance(bool after_poll)
{
    uint64_t now_us = hki_now_ns() / 1000;
    const bool resumed = sigtimedwait(&resume_signal, NULL, &(struct timespec){0}) == SIGCONT;
    if (resumed) now_us = hki_now_ns() / 1000; /* the stop may have followed the first reading */
    const uint64_t interval_us = now_us - last_reading_us;
    const bool suspended = resumed || (after_poll && interval_us > OVERSLEPT_US);
    elapsed_us += suspended && interval_us > TICK_US ? TICK_US : interval_us;
    last_reading_us = now_us;
}

void launch_clock_start(void)
{
    sigemptyset(&resume_signal);
    sigaddset(&resume_signal, SIGCONT);
    sigprocmask(SIG_BLOCK, &resume_signal, NULL);
    last_reading_us = hki_now_ns() / 1000;
}

uint64_t launch_clock_us(void)
{
    advance(false);
    return elapsed_us;
}

int launch_clock_poll(struct pollfd *fds, nfds_t count, int timeout_ms)
{
    const int ready = poll(fds, count, timeout_ms > TICK_MS ? TICK_MS : timeout_ms);
    if (ready >= 0) advance(true);
    return ready;
}
