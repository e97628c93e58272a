/* SPDX-License-Identifier: Apache-2.0
 *
 * `auto` assumes that the codec takes its CPU time from the program. So a message is compressed if
 * the program would wait longer for the saved bytes than the codec runs. */
#include "net/tcp/tcp_lossless.h"

#include "base/wire.h"
#include "diag/recorder.h"
#include "kern/lossless.h"
#include "os/os.h"
#include "os/tcp_info.h"

#define CHECKSUM_BYTES 16
#define LEAST_SAVING (1.0 / 32)
/* With this saving, compressing takes less CPU time than sending. */
#define MOSTLY_ZEROS (7.0 / 8)
#define SAMPLE_BYTES 4096
#define SAMPLE_STRIDE ((size_t)128 << 10)
/* The codec must be this much faster than the link, because data with many codes takes over twice
 * as long as in the calibration (measured on a Skylake Xeon). */
#define LEAST_SPEED 4
#define CALIBRATIONS 32 /* the best counts, since a busy core can double the time */
#define CALIBRATION_STRIDE 32
#define HALF_LIFE_NS 8e9    /* of the exposure, in time on the link */
#define BUFFERED_BYTES 16e6 /* that may be sent before any program has to wait */

/* Returns the time that this CPU takes to compress and decompress a byte of dense f32. */
__attribute__((noinline)) static double calibrate_ns(void)
{
    float values[HKI_LOSSLESS_BYTES / sizeof(float)];
    uint8_t compressed[sizeof values + HKI_LOSSLESS_SLACK];
    uint64_t least_ns = UINT64_MAX;
    for (size_t i = 0; i < HKI_COUNT(values); i++)
        values[i] = (float)(int32_t)hki_mix(i, 1);
    for (int round = 0; round < 4; round++) {
        const uint64_t begin_ns = hki_now_ns();
        hki_lossless_decompress(values, sizeof values, compressed,
                                hki_lossless_compress(compressed, values, sizeof values));
        least_ns = hki_min(least_ns, hki_now_ns() - begin_ns);
    }
    return (double)(least_ns + 1) / sizeof values;
}

/* Returns the bytes per second that this rank can send, or 0 if that is not known. Between distant
 * hosts there is no probe, so the congestion window tells. */
static uint64_t link_rate(const hki_link *l)
{
    const hki_tcp_comm *c = l->comm;
    const hki_shape *s = &c->shape;
    const hki_peer *me = c->peers[s->rank], *peer = c->peers[l->peer];
    uint64_t rate = 0;
    if (me->host_key == peer->host_key) return c->tcp->rate;
    if (s->has_link_rates && me->link && peer->link)
        rate = hki_min(me->link, peer->link) * 1000000 / s->local_ranks;
    else if (s->latency_ns)
        rate = hki_tcp_window_rate(l->fd) * hki_max(hki_streams(s, c->peers), 1) *
               hki_max(s->ranks / s->local_ranks - 1, 1);
    return rate && c->tcp->rate ? hki_min(rate, c->tcp->rate) : rate + c->tcp->rate;
}

static double clamp(double x, double low, double high)
{
    return x < low ? low : x > high ? high : x;
}

/* Returns the recent share of the time on the link in which the rank had nothing to do. A wait that
 * outlasts the backlog is for something else, such as a straggler. */
static double exposure(hki_tcp *t, double byte_ns)
{
    hki_lossless_state *s = &t->lossless;
    const uint64_t now_ns = hki_now_ns();
    const int64_t idle_ns = hki_recorder_idle_ns(t->end.recorder, now_ns);
    const double buffered_ns = BUFFERED_BYTES * byte_ns;
    s->exposed_ns += clamp((double)(idle_ns - s->idle_ns), -s->exposed_ns, s->backlog_ns);
    s->backlog_ns = clamp(s->backlog_ns - (double)(now_ns - s->at_ns), 0, buffered_ns);
    s->idle_ns = idle_ns;
    s->at_ns = now_ns;
    if (s->link_ns > 2 * HALF_LIFE_NS) {
        s->link_ns /= 2;
        s->exposed_ns /= 2;
    }
    return (s->exposed_ns + buffered_ns) / (s->link_ns + buffered_ns);
}

/* Returns the share of a message that `auto` must save. */
static double needed_saving(hki_tcp *t, double byte_ns)
{
    hki_lossless_state *s = &t->lossless;
    if (s->messages < CALIBRATIONS * CALIBRATION_STRIDE &&
        s->messages++ % CALIBRATION_STRIDE == 0) {
        const double ns = calibrate_ns();
        if (s->messages == 1 || ns < s->codec_ns) s->codec_ns = ns;
    }
    const double saving = s->codec_ns / byte_ns;
    if (saving * LEAST_SPEED > 1) return 1;
    /* With half of the link's time exposed, every saved byte shortens the wait. Below that the gain
     * falls quickly (measured with DDP at 1 Gbit/s). */
    const double weight = 2 * exposure(t, byte_ns);
    return clamp(saving / (weight * weight), saving, MOSTLY_ZEROS);
}

static bool saves(size_t compressed, size_t bytes, double share)
{
    return compressed &&
           (double)(bytes - compressed) >= (double)bytes * clamp(share, LEAST_SAVING, 1);
}

static bool samples_save(uint8_t *scratch, const uint8_t *payload, size_t bytes, double share)
{
    const size_t samples = hki_max(bytes / SAMPLE_STRIDE, 1);
    size_t sum = 0;
    for (size_t k = 0; k < samples; k++) {
        const size_t at = bytes * (2 * k + 1) / (2 * samples) / HKI_LINE * HKI_LINE;
        const size_t n = hki_lossless_compress(scratch, payload + at, SAMPLE_BYTES);
        sum += n ? n : SAMPLE_BYTES;
    }
    return saves(sum, samples * SAMPLE_BYTES, share);
}

/* One flipped bit could spoil thousands of values. Fletcher's sums cost less than CRC32C. */
static void put_checksum(uint8_t to[CHECKSUM_BYTES], const uint8_t *from, size_t bytes)
{
    uint64_t sum = 0, sums = 0;
    for (; bytes >= 8; from += 8, bytes -= 8)
        sums += sum += hki_get64(from);
    while (bytes--)
        sums += sum += *from++;
    hki_put64(to, sum);
    hki_put64(to + 8, sums);
}

size_t hki_tcp_decompress(uint8_t *to, size_t capacity, const uint8_t *message, size_t bytes)
{
    uint8_t checksum[CHECKSUM_BYTES];
    if (bytes < sizeof checksum) return 0;
    bytes -= sizeof checksum;
    put_checksum(checksum, message, bytes);
    if (memcmp(checksum, message + bytes, sizeof checksum) != 0) return 0;
    return hki_lossless_decompress(to, capacity, message, bytes);
}

size_t hki_tcp_compress(const hki_link *l, const uint8_t *payload, size_t bytes, uint32_t copies)
{
    hki_tcp_comm *c = l->comm;
    hki_lossless_state *s = &c->tcp->lossless;
    uint8_t *to = *hki_link_compressed(l, c);
    const bool is_auto = c->lossless == HKI_LOSSLESS_AUTO;
    const uint64_t rate = is_auto ? link_rate(l) : 0;
    if (is_auto && !rate) return 0;
    hki_lock_take(&c->tcp->shared);
    const double byte_ns = is_auto ? 1e9 / (double)rate : 0,
                 share = is_auto ? needed_saving(c->tcp, byte_ns) : 0;
    const bool last_paid = s->last_paid;
    hki_lock_give(&c->tcp->shared);
    size_t n = 0;
    if (share < 1 && (last_paid || samples_save(to, payload, bytes, share)))
        n = hki_lossless_compress(to, payload, bytes);
    hki_lock_take(&c->tcp->shared);
    s->last_paid = saves(n, bytes, share);
    if (!saves(n, bytes, share / 2)) n = 0; /* only the receiver's half of the cost remains */
    const double link_ns = byte_ns * copies * (double)(n ? n : bytes);
    s->link_ns += link_ns;
    s->backlog_ns += link_ns;
    hki_lock_give(&c->tcp->shared);
    if (!n) return 0;
    put_checksum(to + n, to, n);
    return n + CHECKSUM_BYTES;
}
