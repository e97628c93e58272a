/* SPDX-License-Identifier: Apache-2.0
 * What the kernel knows of the round trips of a TCP connection. */
#ifndef HKI_TCP_RTT_H
#define HKI_TCP_RTT_H

#include <stdbool.h>
#include <stdint.h>

/* Returns the shortest round trip so far, or 0. */
uint64_t hki_tcp_least_rtt_us(int fd);
/* Returns whether an ACK came within the last round trip, and nothing has timed out. */
bool hki_tcp_acknowledging(int fd);

#endif
