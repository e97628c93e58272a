/* SPDX-License-Identifier: Apache-2.0
 * How to reach another machine. Nobody has to say which network the hosts share: each rank tells
 * all its addresses, and the others try them. This decides what they try first. */
#include "bootstrap/peers.h"

#include "os/os.h"

#include <string.h>

static const uint8_t none[16];

static void to_front(uint8_t address[][16], size_t i)
{
    uint8_t first[16];
    memcpy(first, address[i], sizeof first);
    memmove(address[1], address[0], i * sizeof first);
    memcpy(address[0], first, sizeof first);
}

static bool is_own(const hki_network *own, size_t networks, const uint8_t address[16])
{
    for (size_t i = 0; i < networks; i++)
        if (!memcmp(own[i].address, address, 16)) return true;
    return false;
}

/* Two machines can have the same address, such as that of a software bridge. It does not lead to
 * the other one, unless there is no other address: it may be the same machine after all. */
static size_t leave_out_own(uint8_t address[][16], size_t n, const hki_network *own,
                            size_t networks)
{
    size_t kept = 0;
    for (size_t i = 0; i < n; i++)
        if (!is_own(own, networks, address[i])) memmove(address[kept++], address[i], 16);
    if (!kept) return n;
    memset(address[kept], 0, (n - kept) * 16);
    return kept;
}

/* Spreads the ranks of a machine over the interfaces that are equal to that of address 0. */
static void spread(uint8_t address[][16], size_t n, const hki_network *own, size_t networks,
                   uint32_t local_rank)
{
    const hki_network *equal[HKI_ADDRESSES] = {hki_network_of(own, networks, address[0])};
    size_t index[HKI_ADDRESSES] = {0}, count = 1;
    if (!equal[0] || !equal[0]->rate || equal[0]->kind == HKI_NETWORK_OVERLAY) return;
    for (size_t i = 1; i < n; i++) {
        const hki_network *other = hki_network_of(own, networks, address[i]);
        bool usable = other && other->rate == equal[0]->rate && other->kind == equal[0]->kind;
        for (size_t k = 0; usable && k < count; k++)
            usable = other->interface != equal[k]->interface;
        if (!usable) continue;
        equal[count] = other;
        index[count++] = i;
    }
    to_front(address, index[local_rank % count]);
}

void hki_order_addresses(uint8_t address[HKI_ADDRESSES][16], const uint8_t met[16],
                         const hki_network *own, size_t networks, uint32_t local_rank)
{
    size_t n = 0, at = 0, fastest = 0;
    while (n < HKI_ADDRESSES && memcmp(address[n], none, 16))
        n++;
    if (memcmp(met, none, 16)) {
        while (at < n && memcmp(address[at], met, 16))
            at++;
        /* A machine with too many addresses may have left out the one that is known to work. */
        if (at == HKI_ADDRESSES) memcpy(address[--at], met, 16);
        if (at < n) to_front(address, at);
    }
    n = leave_out_own(address, n, own, networks);
    const hki_network *way = n ? hki_network_of(own, networks, address[0]) : NULL;
    for (size_t i = 1; way && way->rate && i < n; i++) {
        const hki_network *other = hki_network_of(own, networks, address[i]);
        if (!other || other->kind != HKI_NETWORK_PHYSICAL || other->rate <= way->rate) continue;
        way = other;
        fastest = i;
    }
    if (fastest) to_front(address, fastest);
    spread(address, n, own, networks, local_rank);
}
