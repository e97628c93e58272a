/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/handshake.h"

#include "base/wire.h"
#include "net/transport.h"
#include "os/topology.h"
#include "secure/secret.h"

#include <stdio.h>
#include <string.h>

/* ---- Heads */

#define MAGIC 0x544f4248u /* "HBOT" */

void hki_handshake_pack_head(const hki_handshake_head *h, uint8_t p[HKI_HANDSHAKE_HEAD])
{
    hki_put32(p, MAGIC);
    hki_put16(p + 4, h->version);
    hki_put16(p + 6, h->kind);
    hki_put64(p + 8, h->job);
    hki_put32(p + 16, h->rank);
    hki_put32(p + 20, h->ranks);
    hki_put32(p + 24, h->bytes);
    hki_put32(p + 28, h->round);
}

bool hki_handshake_read_head(const uint8_t p[HKI_HANDSHAKE_HEAD], hki_handshake_head *h)
{
    *h = (hki_handshake_head){.version = hki_get16(p + 4),
                              .kind = hki_get16(p + 6),
                              .job = hki_get64(p + 8),
                              .rank = hki_get32(p + 16),
                              .ranks = hki_get32(p + 20),
                              .bytes = hki_get32(p + 24),
                              .round = hki_get32(p + 28)};
    return hki_get32(p) == MAGIC;
}

void hki_handshake_version_text(unsigned joining, unsigned root, char reason[160])
{
    snprintf(reason, 160,
             "rendezvous version %u on the joining rank, %u on the bootstrap root: use the same "
             "release of hocket on all ranks",
             joining, root);
}

hk_status hki_handshake_admit(const hki_handshake_head *join, const hki_handshake_head *host,
                              const char *address, char reason[160])
{
    if (join->version != host->version)
        hki_handshake_version_text(join->version, host->version, reason);
    else if (join->job != host->job)
        snprintf(reason, 160,
                 "another job uses %.80s: choose another port, or wait until that job has started",
                 address);
    else if (join->ranks != host->ranks) {
        snprintf(reason, 160, "rank %u was started as one of %u ranks, but rank %u as one of %u",
                 join->rank, join->ranks, host->rank, host->ranks);
        return HK_BOOT;
    } else if (join->rank >= host->ranks)
        snprintf(reason, 160, "rank %u of %u ranks", join->rank, join->ranks);
    else if (join->bytes != host->bytes)
        snprintf(reason, 160, "rank %u uses another version of hocket", join->rank);
    else
        return HK_OK;
    return HK_INVALID;
}

/* ---- Hellos */

static void sanitize(hki_handshake_hello *h)
{
    HKI_SANITIZE(h->host);
    HKI_SANITIZE(h->bell);
    HKI_SANITIZE(h->forced);
    if (h->numa_node >= HKI_MAX_CPUS) h->numa_node = HKI_CPU_UNKNOWN;
    if (h->l3 >= HKI_MAX_CPUS) h->l3 = HKI_CPU_UNKNOWN;
}

static const char *determinism_name(uint16_t strict)
{
    return strict == HKI_RELAXED ? "relaxed" : strict ? "strict" : "run";
}

/* The other rank may be of a build that has more transports. */
static const char *transport_name(uint32_t wanted)
{
    const char *name = hki_transport_name(wanted);
    return name ? name : "unknown";
}

/* Bindings change their calls between minor releases, also where the wire version stays. */
static bool is_same_release(const hki_handshake_hello *x, const hki_handshake_hello *y)
{
    return x->version / 100 == y->version / 100 && x->wire == y->wire;
}

static void version_text(const hki_handshake_hello *h, char text[40])
{
    snprintf(text, 40, "%u.%u.%u (wire %u)", h->version / 10000, h->version / 100 % 100,
             h->version % 100, h->wire);
}

/* These write the two values of a setting, and return its name. */
static const char *names(const char *setting, const char *x, const char *y, char a[40], char b[40])
{
    snprintf(a, 40, "%s", x);
    snprintf(b, 40, "%s", y);
    return setting;
}

static const char *numbers(const char *setting, uint64_t x, uint64_t y, char a[40], char b[40])
{
    snprintf(a, 40, "%llu", (unsigned long long)x);
    snprintf(b, 40, "%llu", (unsigned long long)y);
    return setting;
}

/* The first setting in which y differs from x, and both values; NULL: none. */
static const char *difference(const hki_handshake_hello *x, const hki_handshake_hello *y,
                              char a[40], char b[40])
{
    if (!is_same_release(x, y)) {
        version_text(x, a);
        version_text(y, b);
        return "hocket version";
    }
    if (x->forced_hash != y->forced_hash) {
        snprintf(a, 40, "'%.30s'", x->forced);
        snprintf(b, 40, "'%.30s'", y->forced);
        return "HOCKET_ALGO";
    }
    if (x->transport != y->transport)
        return names("transport", transport_name(x->transport), transport_name(y->transport), a, b);
    if (x->strict != y->strict)
        return names("determinism", determinism_name(x->strict), determinism_name(y->strict), a, b);
    if (x->slot_bytes != y->slot_bytes)
        return numbers("HOCKET_SLOT_BYTES", x->slot_bytes, y->slot_bytes, a, b);
    if (x->eager_limit != y->eager_limit)
        return numbers("HOCKET_EAGER_LIMIT", x->eager_limit, y->eager_limit, a, b);
    if (x->device_pool_log2 != y->device_pool_log2)
        return numbers("HOCKET_DEVICE_POOL", 1ull << x->device_pool_log2 % 64,
                       1ull << y->device_pool_log2 % 64, a, b);
    if (x->security != y->security)
        return names("HOCKET_SECURITY", hki_security_name(x->security),
                     hki_security_name(y->security), a, b);
    if (x->slots != y->slots) return numbers("HOCKET_SLOTS", x->slots, y->slots, a, b);
    return NULL;
}

hk_status hki_handshake_check_hellos(hki_handshake_hello *hellos, uint32_t ranks, uint32_t rank,
                                     const hki_handshake_hello *mine, char reason[160])
{
    HKI_ASSERT(rank < ranks);
    /* This rank's own row is as it was sent. So settings that equal it are valid. */
    if (memcmp(&hellos[rank], mine, sizeof *mine)) {
        snprintf(reason, 160, "the table of all ranks does not contain what rank %u sent", rank);
        return HK_BOOT;
    }
    for (uint32_t r = 0; r < ranks; r++)
        sanitize(&hellos[r]);
    for (uint32_t r = 1; r < ranks; r++) {
        char a[40], b[40];
        const char *what = difference(&hellos[0], &hellos[r], a, b);
        if (!what) continue;
        const int n = snprintf(reason, 160,
                               "%s differs: %.30s on rank 0 (%.16s), %.30s on rank %u (%.16s)",
                               what, a, hellos[0].host, b, r, hellos[r].host);
        if (!is_same_release(&hellos[0], &hellos[r]) && n < 160)
            snprintf(reason + n, 160 - (size_t)n, ": install one release everywhere");
        return HK_BOOT;
    }
    return HK_OK;
}

/* ---- What follows from them */

uint32_t hki_handshake_leader(const hki_handshake_hello *hellos, uint32_t rank)
{
    uint32_t r = 0;
    while (hellos[r].host_key != hellos[rank].host_key)
        r++;
    return r;
}

/* Returns whether the machine of rank r has more ranks than CPUs. Hosts can be simulated, but CPUs
 * cannot. If each rank is bound to one CPU, their CPUs are added up. The ranks in its cgroup
 * share its quota, however they are bound. */
static bool oversubscribed_at(const hki_handshake_hello *hellos, uint32_t ranks, uint32_t r)
{
    uint32_t here = 0, cpus = 0, in_cgroup = 0;
    uint64_t mask[16] = {0};
    for (uint32_t q = 0; q < ranks; q++) {
        const hki_handshake_hello *h = &hellos[q];
        if (h->machine != hellos[r].machine) continue;
        here++;
        in_cgroup += h->cgroup == hellos[r].cgroup;
        for (int i = 0; i < 16; i++)
            mask[i] |= h->mask[i];
    }
    for (int i = 0; i < 16; i++)
        cpus += (uint32_t)__builtin_popcountll(mask[i]);
    return here > cpus || (hellos[r].quota_cpus && in_cgroup > hellos[r].quota_cpus);
}

bool hki_handshake_oversubscribed(const hki_handshake_hello *hellos, uint32_t ranks)
{
    for (uint32_t r = 0; r < ranks; r++) /* once for neighbours on one machine */
        if ((!r || hellos[r].machine != hellos[r - 1].machine ||
             hellos[r].cgroup != hellos[r - 1].cgroup) &&
            oversubscribed_at(hellos, ranks, r))
            return true;
    return false;
}

uint32_t hki_handshake_cpus(const hki_handshake_hello *hellos, uint32_t ranks, uint32_t rank)
{
    const hki_handshake_hello *own = &hellos[rank];
    uint32_t cpus = 0, sharing = 1, in_cgroup = 1;
    for (size_t i = 0; i < HKI_COUNT(own->mask); i++)
        cpus += (uint32_t)__builtin_popcountll(own->mask[i]);
    for (uint32_t r = 0; r < ranks && sharing < cpus; r++) {
        if (r == rank || hellos[r].machine != own->machine) continue;
        uint64_t common = 0;
        for (size_t i = 0; i < HKI_COUNT(own->mask); i++)
            common |= own->mask[i] & hellos[r].mask[i];
        sharing += common != 0;
        in_cgroup += hellos[r].cgroup == own->cgroup;
    }
    return (uint32_t)hki_min(cpus / sharing, own->quota_cpus ? own->quota_cpus / in_cgroup : cpus);
}

/* The other half of the CPUs is left to the computation that a call overlaps. */
hki_threads hki_threads_for(hki_threads setting, uint32_t cpus)
{
    const size_t automatic = setting.is_auto ? hki_min(hki_max(cpus / 2, 1), 4) : 0;
    setting.count = (uint8_t)hki_min(setting.count + automatic, HKI_MAX_THREADS);
    setting.bytes_log2 %= 32;
    return setting;
}

bool hki_handshake_shares_memory(const hki_handshake_hello *hellos, uint32_t ranks)
{
    bool several_hosts = false;
    for (uint32_t r = 1; r < ranks; r++)
        several_hosts |= hellos[r].host_key != hellos[0].host_key;
    return hki_transport_shares_memory(hellos[0].transport, several_hosts);
}

bool hki_handshake_group(const hki_handshake_hello *hellos, const hki_handshake_outcome *outcomes,
                         uint32_t ranks, hki_peer *peers)
{
    const bool allowed = hki_handshake_shares_memory(hellos, ranks);
    bool apart = false;
    for (uint32_t first = 0; first < ranks; first++) { /* of a host */
        if (hki_handshake_leader(hellos, first) != first) continue;
        bool all = allowed;
        for (uint32_t r = first; r < ranks; r++)
            all &= hellos[r].host_key != hellos[first].host_key || outcomes[r].shares;
        for (uint32_t r = first; r < ranks; r++)
            if (hellos[r].host_key == hellos[first].host_key) peers[r].group = all ? first : r;
    }
    for (uint32_t r = 0; r < ranks; r++)
        apart |= peers[r].group != peers[0].group;
    for (uint32_t r = 0; r < ranks; r++) {
        peers[r].root_round_trip_us = hki_get32(outcomes[r].round_trip_us);
        peers[r].flags = hki_get32(outcomes[r].flags);
    }
    return apart;
}

hk_status hki_handshake_ports(const hki_handshake_outcome *outcomes, uint32_t ranks,
                              const char *network, hki_peer *peers, char reason[160])
{
    for (uint32_t r = 0; r < ranks; r++) {
        peers[r].port = hki_get16(outcomes[r].port);
        if (outcomes[r].ok && peers[r].port) continue;
        char why[sizeof outcomes->error];
        hki_get_text((const uint8_t *)outcomes[r].error, why, sizeof why);
        snprintf(reason, 160, "rank %u cannot use %s: %.120s", r, network, why);
        return HK_BOOT;
    }
    return HK_OK;
}
