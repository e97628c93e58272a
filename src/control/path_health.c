/* SPDX-License-Identifier: Apache-2.0
 *
 * A peer that does not read closes its window, so only an open window counts. A saturated link also
 * drops packets, but it delivers its rate, or has a queue. A policer has no queue, and lets the
 * link probe pass as a burst. But it spares small packets between the bursts, which random loss
 * does not.
 *
 * The thresholds were chosen with BBR and CUBIC on the emulated links of tests/campaigns/why_links.
 */
#include "control/path_health.h"

#include "base/base.h"

#define STALL_US 1500000 /* three retransmission timeouts on a short link */
#define STALL_ROUND_TRIPS 8
#define ACK_GAP_US 1000000 /* during a stall, small frames are sent more often */
#define SMALL_BYTES 536    /* fit any path's MTU (RFC 9293 section 3.7.1) */
#define QUEUE_US 2000
#define FULL_QUEUE_US 12000 /* delayed acknowledgements alone add almost as much */
#define BURST_LOSS 0.05     /* of a period in which a queue overflows */
#define PROBE_ERROR 4       /* by which the link probe can be too high on a busy host */
#define SHORT_RTT_US 1000   /* on a longer link, slow start holds data up too */
#define SLOWER 3
#define RECENT_PERIODS 0xffffffU
#define LOSSY_PERIODS 6
#define SLOW_PERIODS 6
#define LEAST_LOSS 0.002
#define MISSING_LOSSES 150 /* segments; an offloaded packet of 45 may be lost as one */
#define SPARED 4           /* expected losses for each real one; random loss has 2 % of such gaps */
#define SPARED_DECAY 0.99
#define DECAY 0.9
#define UNUSED_US 10000000
#define IDLE_US 60000000 /* a verdict lasts through a long step without communication */

static bool has_queue(uint32_t rtt_us, uint32_t min_rtt_us)
{
    return rtt_us > min_rtt_us + min_rtt_us / 2 + QUEUE_US;
}

void hki_path_add(hki_path_health *h, hki_tcp_sample *last, hki_tcp_sample now, bool carries_data,
                  uint64_t now_us)
{
    hki_path_sample *s = &h->sample;
    const uint64_t pending = (uint64_t)now.in_flight_bytes + now.unsent_bytes;
    const bool is_open = now.window_bytes >= hki_min(pending, now.mss);
    const bool waits = pending && is_open;
    const uint64_t acked = now.acked_bytes - last->acked_bytes;
    now.stalled_since_us = acked || !last->stalled_since_us ? now_us : last->stalled_since_us;
    if (!waits) now.stalled_since_us = 0;
    const uint64_t stalled_us = waits ? now_us - now.stalled_since_us : 0;
    s->stalled_us = hki_max(s->stalled_us, stalled_us);
    if (stalled_us >= STALL_US && pending > SMALL_BYTES && now.last_sent_ms < now_us / 1000)
        s->large_sent_us = hki_max(s->large_sent_us, now_us - now.last_sent_ms * 1000ULL);
    s->connections++;
    s->acked_bytes += acked;
    s->unacknowledged_bytes += now.in_flight_bytes;
    if (now.mtu) s->mtu = now.mtu;
    const uint32_t segments = now.segments - last->segments;
    if (carries_data && (segments || waits)) {
        s->has_data = true;
        s->has_large_ack |= acked > (uint64_t)segments * SMALL_BYTES;
        if (segments >= s->most_segments) {
            s->most_segments = segments;
            s->rtt_us = now.rtt_us;
            s->min_rtt_us = now.min_rtt_us;
        }
        s->busy_us = hki_max(s->busy_us, now.busy_us - last->busy_us);
        s->delivery_rate += now.delivery_rate;
        const bool is_held = has_queue(now.rtt_us, now.min_rtt_us)
                                 ? pending > 2ULL * now.mss
                                 : now.unsent_bytes && now.min_rtt_us < SHORT_RTT_US;
        const bool has_room = now.window_bytes > now.in_flight_bytes + 2ULL * now.mss;
        if (is_held && has_room && acked) s->backlog_rate += now.delivery_rate;
    }
    const uint32_t retransmissions = now.retransmissions - last->retransmissions;
    const uint32_t duplicates = now.duplicates - last->duplicates;
    if (!carries_data) {
        s->control_segments += segments;
        if (retransmissions > duplicates) s->control_losses += retransmissions - duplicates;
    }
    s->segments += segments;
    if (is_open) s->retransmissions += retransmissions;
    if (s->retransmissions) h->retransmitted_us = now_us;
    s->duplicates += duplicates;
    *last = now;
}

/* After an outage, a connection's backoff stalls it while others work. So only a packet that was
 * sent between two acknowledged ones shows a wrong MTU. */
static hk_path_fault classify_stall(const hki_path_health *h, uint64_t limit_us, uint64_t now_us)
{
    const hki_path_sample *s = &h->sample;
    if (now_us >= h->acked_us + limit_us) return HK_PATH_SILENT;
    const bool is_between = s->large_sent_us > h->acking_since_us + ACK_GAP_US / 2 &&
                            h->acked_us > s->large_sent_us + HKI_PATH_PERIOD_US + s->rtt_us;
    return is_between && now_us >= h->large_acked_us + limit_us ? HK_PATH_MTU : h->fault;
}

static bool fills(const hki_path_health *h, uint64_t link_rate, uint64_t period_us)
{
    const uint64_t rate = h->sample.acked_bytes * 1000000 / period_us;
    return link_rate && rate * h->senders > link_rate * 2 / 3;
}

/* The probe has found one end slow, no transfer has disproved it, and the job fills that link. */
static bool fills_slow_end(const hki_path_health *h, uint64_t period_us)
{
    return SLOWER * hki_max(h->slower_rate, h->best_rate) < h->probed_rate &&
           fills(h, h->slower_rate, period_us);
}

static bool is_saturated(const hki_path_health *h, uint64_t period_us)
{
    const hki_path_sample *s = &h->sample;
    /* BBR keeps a queue of about one round trip without overflowing it. */
    const bool is_burst = s->retransmissions > BURST_LOSS * s->segments;
    if (s->rtt_us > (is_burst ? 1 : 2.5) * s->min_rtt_us + FULL_QUEUE_US) return true;
    return fills(h, h->probed_rate, period_us);
}

/* Bit errors spare small packets too, so only heavy loss is tested. It must have lasted, because
 * the frames could coalesce, and get stuck behind an MTU that has just fallen. */
static void test_small_packets(hki_path_health *h)
{
    const hki_path_sample *s = &h->sample;
    const uint32_t periods = h->lossy & h->recovered & RECENT_PERIODS;
    h->spared *= SPARED_DECAY;
    if (h->losses <= BURST_LOSS * h->segments) return;
    h->spared += s->control_segments * h->losses / (h->segments + 1) - SPARED * s->control_losses;
    h->needs_test = periods & 1 && periods > 1;
}

static void add_period(hki_path_health *h, uint64_t period_us, hk_flight_path *out)
{
    const hki_path_sample *s = &h->sample;
    const uint64_t rate = s->acked_bytes * 1000000 / hki_max(s->busy_us, 1000);
    const uint64_t busy_us = hki_max(s->busy_us, period_us / 4);
    h->best_rate = hki_max(h->best_rate, s->acked_bytes * 1000000 / busy_us);
    out->expected_rate = h->probed_rate ? h->probed_rate : h->best_rate;
    const uint64_t fair = out->expected_rate / h->senders;
    const uint64_t share = hki_min(fair, hki_max(h->best_rate, fair / PROBE_ERROR));
    const bool has_loss = s->retransmissions > s->duplicates;
    const bool is_held = s->backlog_rate || (has_loss && h->spared > SPARED);
    const bool is_slow = (is_held && SLOWER * hki_max(s->backlog_rate, rate) < share) ||
                         fills_slow_end(h, period_us);
    const bool is_fast = 2 * s->acked_bytes * 1000000 / period_us > share;
    h->slow = is_fast && !is_slow ? 0 : h->slow << 1 | is_slow;
    h->lossy = h->lossy << 1 | (has_loss && !is_saturated(h, period_us));
    /* Random loss spares no long run of segments, unlike a queue that overflows now and then. */
    h->clean_segments = has_loss ? 0 : h->clean_segments + s->segments;
    if ((double)h->clean_segments * h->losses > MISSING_LOSSES * h->segments) h->lossy = 0;
    h->recovered = h->recovered << 1 | (has_loss && s->has_large_ack);
    h->segments = DECAY * h->segments + s->segments;
    h->losses = DECAY * h->losses + s->retransmissions - s->duplicates;
    if (h->losses < 0) h->losses = 0;
    test_small_packets(h);
    if (is_slow) {
        h->bytes = DECAY * h->bytes + (double)s->acked_bytes;
        h->busy_us = DECAY * h->busy_us + (double)hki_max(s->busy_us, 1000);
    }
    out->delivery_rate = s->delivery_rate;
    out->rtt_us = s->rtt_us;
    out->min_rtt_us = s->min_rtt_us;
    out->loss_ppm = (uint32_t)(1e6 * h->losses / (h->segments + 1));
}

static bool keeps_losing(const hki_path_health *h)
{
    return __builtin_popcount(h->lossy & RECENT_PERIODS) >= LOSSY_PERIODS &&
           h->losses >= LEAST_LOSS * h->segments;
}

bool hki_path_is_policed(const hki_path_health *h) { return keeps_losing(h) && h->spared > SPARED; }

static hk_path_fault classify_transfers(const hki_path_health *h)
{
    if (keeps_losing(h) && !hki_path_is_policed(h)) return HK_PATH_LOSSY;
    return __builtin_popcount(h->slow & RECENT_PERIODS) >= SLOW_PERIODS ? HK_PATH_SLOW
                                                                        : HK_PATH_HEALTHY;
}

void hki_path_classify(hki_path_health *h, uint64_t period_us, uint64_t now_us, hk_flight_path *out)
{
    const hki_path_sample *s = &h->sample;
    if (s->acked_bytes && now_us > h->acked_us + ACK_GAP_US) h->acking_since_us = now_us;
    if (s->acked_bytes) h->acked_us = now_us;
    if (s->has_data) h->active_us = now_us;
    if (s->has_large_ack) h->large_acked_us = now_us;
    if (s->has_large_ack || (s->has_data && s->stalled_us < 2ULL * HKI_PATH_PERIOD_US))
        add_period(h, period_us, out);
    if (h->fault >= HK_PATH_MTU || now_us > h->active_us + IDLE_US) h->lossy = h->slow = 0;
    /* Where packets get lost anyway, so may several in a row. */
    const uint64_t limit_us = (__builtin_popcount(h->recovered & RECENT_PERIODS) > 1 ? 3 : 1) *
                              (STALL_US + (uint64_t)STALL_ROUND_TRIPS * out->rtt_us);
    h->fault = s->stalled_us >= limit_us ? classify_stall(h, limit_us, now_us)
                                         : classify_transfers(h);
    if (h->fault == HK_PATH_SLOW) out->delivery_rate = (uint64_t)(1e6 * h->bytes / h->busy_us);
    out->retransmissions += s->retransmissions;
    out->unacknowledged_bytes = (uint32_t)hki_min(s->unacknowledged_bytes, UINT32_MAX);
    if (s->mtu) out->mtu = (uint16_t)hki_min(s->mtu, UINT16_MAX);
    h->sample = (hki_path_sample){0};
}

bool hki_path_is_evictable(const hki_path_health *h, bool is_urgent, uint64_t now_us)
{
    const uint64_t used_us = is_urgent ? h->retransmitted_us : h->active_us;
    return !h->fault && (!used_us || now_us >= used_us + UNUSED_US);
}
