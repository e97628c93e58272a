/* SPDX-License-Identifier: Apache-2.0
 * Chooses the size of a call's messages. tune/choose.h declares the functions. */
#include "tune/choose.h"

#include "algo/sites.h"

#define KIB(n) ((size_t)(n) << 10)
#define SITE_CHUNKS 8

size_t hki_usual_slot_bytes(hki_where where)
{
    if (where & (HKI_LOCAL | HKI_LOCAL_OVERSUBSCRIBED)) return KIB(64);
    return where == HKI_REMOTE ? KIB(512) : KIB(256);
}

/* Bytes of a message on its way between hosts; 0: as many as there is room for. */
static size_t suits_links(const hki_layout *l, uint32_t link)
{
    size_t bytes = KIB(32);
    /* Plans without stages pay their latencies for each chunk. */
    if (hki_layout_has_high_latency(l)) return 0;
    /* Where links differ, the sums of one chunk travel while the results of the one before return,
     * which takes short chunks. */
    if (l && l->rate) return KIB(64);
    /* Ranks that send to one host at the same time must not overfill the buffer of the switch
     * before it: a message takes the link for some 5 ms. */
    while (3 * bytes / 2 < link * (size_t)5000)
        bytes *= 2;
    return link ? bytes : 0;
}

/* What travels along a chain of hosts is cut in several times as many messages as there are hosts:
 * the last one waits for one message from each before it. */
static size_t suits_chains(const hki_call *c, size_t bytes)
{
    while (bytes > KIB(32) && 4 * c->layout->hosts * bytes > c->count * hki_dtype_size(c->dtype))
        bytes /= 2;
    return bytes;
}

/* The uplinks are idle while the first chunk is summed within the sites, and the last one spread.
 * A message still takes a host's link for 0.1 ms, since each costs CPU time. A chain waits for the
 * last stream of a striped message, which may queue behind all of another one. Tuned on uplinks of
 * 100 Mbit/s with hosts of 1 Gbit/s. */
static size_t suits_sites(const hki_call *c, uint32_t link, size_t bytes)
{
    const size_t least = hki_max(KIB(16), link * (size_t)100);
    if (hki_op_rooted(c->op))
        return hki_layout_has_high_latency(c->layout) && bytes / 2 >= least ? bytes / 2 : bytes;
    while (bytes / 2 >= least && SITE_CHUNKS * bytes > hki_choice_bytes(c) / c->ranks)
        bytes /= 2;
    return bytes;
}

size_t hki_message_bytes(const hki_call *c, uint32_t link, size_t slot_bytes)
{
    size_t bytes = suits_links(c->layout, link);
    const bool chains = c->op == HKI_BROADCAST || c->op == HKI_REDUCE || hki_op_scans(c->op);
    if (chains && c->layout && c->layout->hosts > 1 && c->ranks > 2)
        bytes = suits_chains(c, bytes ? bytes : slot_bytes);
    if (hki_sites_of(c) &&
        (c->op == HKI_BROADCAST || c->op == HKI_REDUCE || (HKI_OP_BIT(c->op) & HKI_SITE_OPS)))
        bytes = suits_sites(c, link, bytes ? bytes : slot_bytes);
    if (!bytes) return slot_bytes;
    /* An encoded message may stand for more elements. But where hosts have several ranks, these
     * also travel as they are. */
    if (c->codec)
        bytes = bytes / c->codec->bytes(HKI_CODEC_PIECE) * HKI_CODEC_PIECE *
                hki_dtype_size(c->dtype);
    return hki_min(bytes, slot_bytes);
}
