/* SPDX-License-Identifier: Apache-2.0
 * What the kernel knows of the round trips and windows of TCP connections. */
#ifndef HKI_TCP_INFO_H
#define HKI_TCP_INFO_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* The sending side of a connection. */
typedef struct hki_tcp_sample {
    uint64_t acked_bytes, busy_us; /* totals; the time omits waits for the peer's window */
    uint32_t segments, retransmissions, duplicates; /* totals; the last had arrived after all */
    uint32_t in_flight_bytes, unsent_bytes, window_bytes, mss, mtu;
    uint32_t rtt_us, min_rtt_us, last_sent_ms, last_received_ms;
    uint32_t idle_ms; /* without data in either direction */
    uint64_t delivery_rate;
    uint64_t stalled_since_us; /* the caller's */
} hki_tcp_sample;

/* Returns false if the kernel lacks these fields, as gVisor does. */
bool hki_tcp_read_sample(int fd, hki_tcp_sample *);
/* Returns whether any data has arrived, even out of order. */
bool hki_tcp_has_received(int fd);
/* Returns 1 if there is input, 0 if not yet, -EPIPE at its end, or -errno. */
int hki_tcp_peek(int fd);
/* Returns the shortest round trip so far, or 0. */
uint32_t hki_tcp_least_rtt_us(int fd);
/* Returns whether an ACK came within the last round trip, and nothing has timed out. */
bool hki_tcp_acknowledging(int fd);
/* Returns the bytes per second that the congestion window allows now, or 0. */
uint64_t hki_tcp_window_rate(int fd);
/* Returns how many bytes the socket buffers let one connection keep in flight. */
size_t hki_tcp_window_bytes(void);

#endif
