/* SPDX-License-Identifier: Apache-2.0
 * Tells from samples of TCP_INFO whether the network path to a host is faulty. It makes no system
 * calls.
 *
 * A link is slow if it delivers less than a third of this rank's share of the probed rate. A
 * full link is also slow if it had less than a third of another host's rate from the start. From
 * a loss of 5 % on, a link is lossy only if small test packets get lost too. Otherwise a rate
 * limit drops the data, and the link is at most slow.
 *
 * Limits: any rank might share a link, so the larger the job, the slower a link must be to count
 * as slow. A rate limit or a short queue can count as lossy if it drops less than 5 % of the
 * packets. One that drops more can do so for its first seconds.
 *
 * A report names one host if its links to several others are faulty, the uplink if only paths
 * between sites are, and otherwise a pair. */
#ifndef HKI_PATH_HEALTH_H
#define HKI_PATH_HEALTH_H

#include "os/tcp_info.h"

#include <hocket/unstable/flight_path.h>

#define HKI_PATH_PERIOD_US 250000
#define HKI_PATH_TEST_FRAMES 16

/* All connections of a path, in one period. */
typedef struct hki_path_sample {
    uint32_t connections;
    uint64_t acked_bytes, busy_us;
    uint64_t backlog_rate; /* the delivery rate of those that the network holds up */
    uint64_t delivery_rate, unacknowledged_bytes;
    uint32_t segments, retransmissions, duplicates;
    uint32_t control_segments, control_losses;  /* among those */
    uint32_t rtt_us, min_rtt_us, most_segments; /* of the busiest one */
    uint32_t mtu;
    bool has_data, has_large_ack;
    uint64_t stalled_us;    /* the longest time without an acknowledgement */
    uint64_t large_sent_us; /* when a stalled connection last sent a large packet; 0: none has */
} hki_path_sample;

/* Zero-initialized. */
typedef struct hki_path_health {
    hki_path_sample sample;
    uint64_t probed_rate, slower_rate; /* of its faster end and of the other; 0: not known */
    uint32_t senders;                  /* processes that may share a link of the path */
    uint64_t best_rate;                /* while it had data to send */
    uint64_t large_acked_us, retransmitted_us;
    uint64_t clean_segments;            /* since the last loss */
    uint64_t active_us;                 /* the last period with data */
    uint64_t acked_us, acking_since_us; /* the last acknowledgement, and the first without a gap */
    uint32_t lossy, slow, recovered;    /* a bit for each period with data, the latest lowest */
    double segments, losses, bytes, busy_us; /* moving sums over those periods */
    double spared;   /* control segments that the data's loss rate would have cost, but did not */
    bool needs_test; /* the caller then sends HKI_PATH_TEST_FRAMES control frames, and clears it */
    hk_path_fault fault;
} hki_path_health;

/* Adds a connection to the period, and replaces `*last`, its previous sample. */
void hki_path_add(hki_path_health *, hki_tcp_sample *last, hki_tcp_sample now, bool carries_data,
                  uint64_t now_us);
/* Ends the period. Sets `fault`, and the measurements in `out`. */
void hki_path_classify(hki_path_health *, uint64_t period_us, uint64_t now_us, hk_flight_path *out);
/* Whether a rate limit drops packets below the probed rate, which was then that of a burst. */
bool hki_path_is_policed(const hki_path_health *);
/* Whether another path may take this one's entry. One that retransmits (`is_urgent`) also evicts an
 * active path, but not its like, or none would stay long enough for a verdict. */
bool hki_path_is_evictable(const hki_path_health *, bool is_urgent, uint64_t now_us);

#endif
