/* SPDX-License-Identifier: Apache-2.0
 * What the kernel knows of the round trips and windows of TCP connections. */
#ifndef HKI_TCP_INFO_H
#define HKI_TCP_INFO_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Returns the shortest round trip so far, or 0. */
uint32_t hki_tcp_least_rtt_us(int fd);
/* Returns whether an ACK came within the last round trip, and nothing has timed out. */
bool hki_tcp_acknowledging(int fd);
/* Returns the bytes per second that the congestion window allows now, or 0. */
uint64_t hki_tcp_window_rate(int fd);
/* Returns how many bytes the socket buffers let one connection keep in flight. */
size_t hki_tcp_window_bytes(void);

#endif
