/* SPDX-License-Identifier: Apache-2.0
 * Tells apart machines with equal keys, such as clones of one snapshot of a virtual machine. Only a
 * process of the same kernel and network namespace can reach a rank's doorbell. */
#include "bootstrap/peers.h"

#include "base/wire.h"

/* Ranks of one machine list its addresses in different orders. */
static uint64_t hash_names(const hki_handshake_hello *hello)
{
    uint64_t sum = hki_hash_bytes(0, hello->host, strlen(hello->host));
    for (size_t i = 0; i < HKI_ADDRESSES; i++)
        sum += hki_hash_bytes(1, hello->address[i], sizeof *hello->address);
    return sum;
}

static uint32_t first_with_key(const hki_handshake *h, uint32_t rank)
{
    uint32_t r = 0;
    while (h->hellos[r].machine != h->hellos[rank].machine)
        r++;
    return r;
}

/* Machines that reach each other differ in an address. So most jobs need no further round. */
static bool may_have_clones(const hki_handshake *h)
{
    for (uint32_t r = 1; r < h->ranks; r++) {
        const bool follows = h->hellos[r - 1].machine == h->hellos[r].machine;
        const uint32_t other = follows ? r - 1 : first_with_key(h, r);
        if (other != r && hash_names(&h->hellos[other]) != hash_names(&h->hellos[r])) return true;
    }
    return false;
}

static uint32_t first_local_rank(const hki_handshake *h)
{
    uint32_t r = 0;
    while (r < h->rank && (h->hellos[r].machine != h->hellos[h->rank].machine ||
                           hki_bell_is_elsewhere(h->engine->bell, h->hellos[r].bell)))
        r++;
    return r;
}

hk_status hki_separate_clones(hki_handshake *h, char text[HKI_RENDEZVOUS_TEXT])
{
    if (!may_have_clones(h)) return HK_OK;
    uint8_t own[8], *all = hki_alloc_unset(h->ranks * sizeof own);
    if (!all) return hki_no_memory(text);
    const uint32_t first = first_local_rank(h);
    const uint64_t key = h->hellos[first].machine;
    hki_put64(own, first == first_with_key(h, first) ? key : hki_mix(key, h->hellos[first].token));
    const hk_status status = hki_peers_all_gather(h, own, all, sizeof own, text);
    for (uint32_t r = 0; !status && r < h->ranks; r++) {
        hki_handshake_hello *hello = &h->hellos[r];
        const uint64_t machine = hki_get64(all + r * sizeof own);
        if (hello->host_key == hello->machine) hello->host_key = machine;
        hello->machine = machine;
    }
    hki_free(all);
    return status;
}
