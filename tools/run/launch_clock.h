/* SPDX-License-Identifier: Apache-2.0
 * The clock of the launcher's timeout and grace periods. It skips time in which the launcher was
 * suspended. The state is per process; only the main thread may call these functions. */
#ifndef HOCKET_LAUNCH_CLOCK_H
#define HOCKET_LAUNCH_CLOCK_H

#include <poll.h>
#include <stdint.h>

/* Starts the clock and blocks SIGCONT, which the clock consumes. */
void launch_clock_start(void);
uint64_t launch_clock_us(void);
/* Calls poll(2). May return before the timeout. */
int launch_clock_poll(struct pollfd *fds, nfds_t count, int timeout_ms);

#endif
