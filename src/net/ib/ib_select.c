/* SPDX-License-Identifier: Apache-2.0
 * Packs and parses offers, and selects the network that all ranks can reach. */
#include "net/ib/ib_sources.h"

#include "base/wire.h"
#include "os/network.h"

enum { ENTRY_BYTES = 24 };
_Static_assert(HKI_OFFER_BYTES / ENTRY_BYTES == HKI_IB_MAX_SOURCES, "an offer holds all sources");

/* Returns more for a better network, and never 0. shared: all ranks are in its subnet. */
static uint64_t preference(const hki_ib_network *n, bool shared)
{
    const bool infiniband = n->flags & HKI_IB_INFINIBAND;
    const bool configured = infiniband ? n->pkey & HKI_IB_FULL_MEMBER
                                       : !(n->flags & HKI_IB_LINK_LOCAL);
    const uint64_t kind = infiniband ? 3 : n->flags & HKI_IB_ROCE_V2 ? 2 : 1;
    return (uint64_t)configured << 36 | (uint64_t)shared << 35 | kind << 33 |
           (uint64_t)n->mb_per_s << 1 | !!(n->flags & HKI_IB_IPV4);
}

void hki_ib_sources_add(hki_ib_sources *list, const hki_ib_source *source)
{
    size_t i = list->n;
    while (i && preference(&list->at[i - 1].network, false) < preference(&source->network, false))
        i--;
    if (i == HKI_IB_MAX_SOURCES) return;
    list->n += list->n < HKI_IB_MAX_SOURCES;
    memmove(list->at + i + 1, list->at + i, (list->n - i - 1) * sizeof *source);
    list->at[i] = *source;
}

void hki_ib_offer_pack(const hki_ib_source *sources, size_t n, uint8_t out[HKI_OFFER_BYTES])
{
    memset(out, 0, HKI_OFFER_BYTES);
    for (size_t i = 0; i < n; i++, out += ENTRY_BYTES) {
        const hki_ib_network *network = &sources[i].network;
        memcpy(out, network->address, sizeof network->address);
        out[16] = network->prefix_bits;
        out[17] = network->flags;
        hki_put16(out + 18, network->pkey);
        hki_put32(out + 20, network->mb_per_s);
    }
}

/* Returns false at the end of the offer. */
static bool parse_entry(const uint8_t *offer, size_t i, hki_ib_network *out)
{
    if (i == HKI_IB_MAX_SOURCES) return false;
    const uint8_t *in = offer + i * ENTRY_BYTES;
    *out = (hki_ib_network){{0}, in[16], in[17], hki_get16(in + 18), hki_get32(in + 20)};
    memcpy(out->address, in, sizeof out->address);
    return out->prefix_bits && out->prefix_bits <= 128;
}

/* Returns whether both are in one subnet if `shared`, and otherwise whether a route may exist. */
static bool matches(const hki_ib_network *a, const hki_ib_network *b, bool shared)
{
    if (a->flags != b->flags || (a->pkey ^ b->pkey) & ~HKI_IB_FULL_MEMBER) return false;
    if (!shared) return !(a->flags & HKI_IB_INFINIBAND) || !memcmp(a->address, b->address, 8);
    hki_network subnet = {.bits = (uint32_t)hki_max(a->prefix_bits, b->prefix_bits)};
    memcpy(subnet.address, a->address, sizeof subnet.address);
    return !(a->flags & HKI_IB_LINK_LOCAL) && hki_network_of(&subnet, 1, b->address);
}

/* Returns the lowest preference that a rank has for a network; 0 if one lacks it. */
static uint64_t job_preference(const hki_ib_network *network, bool shared, const uint8_t *offers,
                               uint32_t ranks)
{
    uint64_t lowest = UINT64_MAX;
    for (size_t r = 0; r < ranks && lowest; r++) {
        uint64_t score = 0;
        hki_ib_network entry;
        for (size_t i = 0; !score && parse_entry(offers + r * HKI_OFFER_BYTES, i, &entry); i++)
            if (matches(network, &entry, shared)) score = preference(&entry, shared);
        lowest = hki_min(lowest, score);
    }
    return lowest;
}

static const hki_ib_source *source_on(const hki_ib_sources *own, const hki_ib_network *network,
                                      bool shared, uint32_t local_rank)
{
    const hki_ib_source *equal[HKI_IB_MAX_SOURCES];
    size_t equals = 0;
    uint64_t best = 0;
    for (const hki_ib_source *s = own->at; s < own->at + own->n; s++) {
        if (!matches(network, &s->network, shared)) continue;
        if (!shared) return s; /* different rails need not have a route between them */
        const uint64_t score = (preference(&s->network, shared) << 16) -
                               hki_min(s->port.distance, UINT16_MAX);
        if (score > best) equals = 0;
        if (score < best) continue;
        best = score;
        if (!equals || strcmp(equal[equals - 1]->port.name, s->port.name) != 0) equal[equals++] = s;
    }
    return equals ? equal[local_rank % equals] : own->at;
}

const hki_ib_source *hki_ib_select_source(const hki_ib_sources *own, const uint8_t *offers,
                                          uint32_t ranks, uint32_t local_rank)
{
    const hki_ib_source *selected = own->at;
    uint64_t best = 0;
    hki_ib_network network;
    for (size_t i = 0; parse_entry(offers, i, &network); i++) /* rank 0's order breaks ties */
        for (int shared = 0; shared < 2; shared++) {
            const uint64_t score = job_preference(&network, shared, offers, ranks);
            if (score <= best) continue;
            best = score;
            selected = source_on(own, &network, shared, local_rank);
        }
    return selected;
}
