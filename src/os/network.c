/* SPDX-License-Identifier: Apache-2.0
 * The networks that this host is on, and which of its addresses others should try first. Names of
 * interfaces mean nothing here, unless the user gives some. */
#include "os/network.h"

#include "os/interface_counter.h"
#include "os/sock.h"

#include <arpa/inet.h>
#include <dirent.h>
#include <ifaddrs.h>
#include <linux/if_link.h>
#include <net/if.h>
#include <net/if_arp.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

static bool is_v4(const uint8_t a[16]) { return IN6_IS_ADDR_V4MAPPED((const struct in6_addr *)a); }

/* false: neither IPv4 nor IPv6. */
static bool bytes_of(const struct sockaddr *a, uint8_t out[16])
{
    if (!a || (a->sa_family != AF_INET && a->sa_family != AF_INET6)) return false;
    if (a->sa_family == AF_INET6) {
        memcpy(out, &((const struct sockaddr_in6 *)a)->sin6_addr, 16);
    } else {
        hki_address_pack("0.0.0.0", out);
        memcpy(out + 12, &((const struct sockaddr_in *)a)->sin_addr, 4);
    }
    return true;
}

static const struct ifaddrs *find_interface(const struct ifaddrs *i, const uint8_t address[16])
{
    uint8_t own[16];
    while (i && !(bytes_of(i->ifa_addr, own) && !memcmp(own, address, sizeof own)))
        i = i->ifa_next;
    return i;
}

/* A host that routes may keep its own address on the loopback interface. */
static bool is_routable_on_loopback(const struct ifaddrs *i, const uint8_t address[16])
{
    return i->ifa_flags & IFF_LOOPBACK &&
           (is_v4(address) ? address[12] != 127
                           : !IN6_IS_ADDR_LOOPBACK((const struct in6_addr *)address));
}

/* With ip_nonlocal_bind, any address can be bound. So an interface must have it too, if the system
 * lists them. */
bool hki_address_is_local(const char *address)
{
    if (!hki_address_can_be_bound(address)) return false;
    struct ifaddrs *list;
    uint8_t wanted[16];
    char text[64];
    hki_address_pack(address, wanted);
    hki_address_unpack(wanted, text);
    if (!*text || !strcmp(text, "0.0.0.0") || hki_address_is_loopback(text) || getifaddrs(&list))
        return true;
    const bool found = find_interface(list, wanted);
    freeifaddrs(list);
    return found;
}

uint32_t hki_interface_received_bytes(const uint8_t address[16])
{
    struct ifaddrs *all;
    if (getifaddrs(&all)) return 0;
    const struct ifaddrs *named = find_interface(all, address);
    uint32_t bytes = 0;
    if (named && is_routable_on_loopback(named, address)) named = NULL; /* another one receives */
    for (const struct ifaddrs *i = all; named && i; i = i->ifa_next)
        if (i->ifa_data && !strcmp(i->ifa_name, named->ifa_name))
            bytes = ((const struct rtnl_link_stats *)i->ifa_data)->rx_bytes;
    freeifaddrs(all);
    return bytes;
}

static bool begins_alike(const uint8_t a[16], const uint8_t b[16], uint32_t bits)
{
    const uint32_t bytes = bits / 8;
    return !memcmp(a, b, bytes) && (bits % 8 == 0 || !((a[bytes] ^ b[bytes]) >> (8 - bits % 8)));
}

/* Is the address in a network such as 10.1.0.0/16 or fd00::/8? */
static bool in_network(const char *network, const uint8_t address[16])
{
    char text[64];
    uint8_t net[16];
    const char *slash = strchr(network, '/');
    snprintf(text, sizeof text, "%.*s", (int)(slash - network), network);
    if (!hki_address_is_numeric(text)) return false;
    hki_address_pack(text, net);
    const unsigned long bits = strtoul(slash + 1, NULL, 10) + (is_v4(net) ? 96 : 0);
    return begins_alike(net, address, (uint32_t)hki_min(bits, 128));
}

bool hki_interface_passes(const char *list, const char *name, const uint8_t address[16])
{
    char copy[512], *save = NULL;
    const bool inverted = *list == '^', exact = list[inverted] == '=';
    bool hit = false;
    snprintf(copy, sizeof copy, "%s", list + inverted);
    for (char *t = strtok_r(copy, ",", &save); t; t = strtok_r(NULL, ",", &save)) {
        t = hki_strip(t);
        if (!*t) continue;
        const bool whole = exact || *t == '=';
        t = hki_strip(t + (*t == '='));
        if (strchr(t, '/'))
            hit |= in_network(t, address);
        else
            hit |= whole ? !strcmp(name, t) : !strncmp(name, t, strlen(t));
    }
    return hit != inverted;
}

static bool has_attribute(const char *name, const char *attribute)
{
    return !stat(HKI_PATH("/sys/class/net/%.90s/%s", name, attribute), &(struct stat){0});
}

/* Returns whether the interface is an adapter, or a bond, VLAN or bridge over one. `fastest`, if
 * given, gets the rate and NUMA node of the fastest adapter, as a connection uses only one. */
static bool has_adapter(const char *name, int depth, hki_subnet *fastest)
{
    bool found = has_attribute(name, "device");
    const long mbit = found && fastest ? hki_link_mbit(name) : 0;
    if (fastest && mbit / 8 > fastest->nominal_mb_per_s && mbit <= INT32_MAX) {
        fastest->nominal_mb_per_s = (uint32_t)(mbit / 8);
        const char *node = HKI_PATH("/sys/class/net/%.90s/device/numa_node", name);
        if (hki_file_scan(node, "%d", &fastest->numa_node) != 1) fastest->numa_node = -1;
    }
    const char *own = HKI_PATH("/sys/class/net/%.90s", name);
    DIR *folder = (found && !fastest) || !depth ? NULL : opendir(own);
    for (const struct dirent *e; folder && (e = readdir(folder));) {
        if (strncmp(e->d_name, "lower_", 6)) continue;
        found |= has_adapter(HKI_PATH("%.60s/%.21s", name, e->d_name), depth - 1, fastest);
    }
    if (folder) closedir(folder);
    return found;
}

static bool is_tunnel(const struct ifaddrs *i)
{
    char type[16] = "";
    unsigned hardware = ARPHRD_ETHER;
    if ((i->ifa_flags & IFF_POINTOPOINT) || has_attribute(i->ifa_name, "tun_flags")) return true;
    hki_file_scan(HKI_PATH("/sys/class/net/%.15s/uevent", i->ifa_name), "DEVTYPE=%15s", type);
    hki_file_scan(HKI_PATH("/sys/class/net/%.15s/type", i->ifa_name), "%u", &hardware);
    return !strcmp(type, "vxlan") || !strcmp(type, "geneve") ||
           (hardware != ARPHRD_ETHER && hardware != ARPHRD_INFINIBAND);
}

/* A macvlan in a container shows no adapter, but reports that one's rate. */
static hki_network_kind kind_of(const struct ifaddrs *i, uint64_t rate)
{
    const uint64_t veth_rate = 10000 * UINT64_C(125000);
    if (is_tunnel(i)) return HKI_NETWORK_OVERLAY;
    if (has_adapter(i->ifa_name, 3, NULL)) return HKI_NETWORK_PHYSICAL;
    if (has_attribute(i->ifa_name, "bridge")) return HKI_NETWORK_OVERLAY;
    return rate == veth_rate ? HKI_NETWORK_VIRTUAL : HKI_NETWORK_PHYSICAL;
}

bool hki_address_is_scoped(const char *address)
{
    struct in6_addr a;
    char plain[64];
    snprintf(plain, sizeof plain, "%.*s", (int)strcspn(address, "%"), address);
    return inet_pton(AF_INET6, plain, &a) == 1 &&
           (IN6_IS_ADDR_LINKLOCAL(&a) || strchr(address, '%'));
}

bool hki_advertised_address(char address[64], char error[160])
{
    const char *given = hki_env("HOCKET_ADVERTISE_ADDR");
    char found[8][64];
    *address = 0;
    if (!given || hki_is_off(given)) return true;
    const int n = hki_resolve(given, found, HKI_COUNT(found));
    for (int i = 0; i < n; i++) {
        if (hki_address_is_loopback(found[i]) || hki_address_is_scoped(found[i]) ||
            !strcmp(found[i], "0.0.0.0") || !strcmp(found[i], "::"))
            continue;
        memcpy(address, found[i], 64);
        return true;
    }
    return hki_reject(error, 160, "HOCKET_ADVERTISE_ADDR='%.46s' %s", given,
                      n ? "is valid only on this host: give the address at which others reach it"
                        : "cannot be resolved: give a host name or IP address, without a port");
}

/* When others should try an address: 0 first. -1: it leads nobody here. Software bridges, as those
 * of Docker, and addresses that a host gives itself (RFC 3927) are often for this host alone. A
 * tunnel is slower than the network that carries it. An address on the loopback interface may be
 * a load balancer's, which other hosts have too. */
static int order_of(const struct ifaddrs *i, const uint8_t address[16])
{
    const bool v4 = is_v4(address);
    const bool is_loopback = i->ifa_flags & IFF_LOOPBACK;
    if (is_loopback && !is_routable_on_loopback(i, address)) return v4 ? 4 : -1;
    if (!v4 && IN6_IS_ADDR_LINKLOCAL((const struct in6_addr *)address)) return -1;
    const bool own = is_loopback || (v4 && address[12] == 169 && address[13] == 254) ||
                     kind_of(i, 0) == HKI_NETWORK_OVERLAY;
    return 2 * own + !v4;
}

int hki_own_addresses(char out[][64], int max, const char *first)
{
    struct ifaddrs *list = NULL;
    const char *filter = hki_env("HOCKET_SOCKET_IFNAME");
    uint8_t address[16], known[16];
    int n = max > 0 && hki_advertised_address(out[0], (char[160]){0}) && *out[0];
    hki_address_pack(first, known);
    if (getifaddrs(&list)) {
        if (*first && n + 1 < max) snprintf(out[n++], 64, "%s", first);
        if (n < max) snprintf(out[n++], 64, "127.0.0.1");
        return n;
    }
    for (int order = -1; order < 5; order++) /* -1: the first one */
        for (const struct ifaddrs *i = list; i && n < max; i = i->ifa_next) {
            if (!(i->ifa_flags & IFF_UP) || !bytes_of(i->ifa_addr, address)) continue;
            const int its = order_of(i, address);
            const bool is_first = its >= 0 && its < 4 && !memcmp(address, known, 16);
            if (is_first ? order >= 0 : its < 0 || its != order) continue;
            if (filter && its < 4 && !hki_interface_passes(filter, i->ifa_name, address)) continue;
            hki_address_unpack(address, out[n++]);
        }
    freeifaddrs(list);
    return n;
}

size_t hki_networks(hki_network *out, size_t max)
{
    struct ifaddrs *list = NULL;
    size_t n = 0;
    if (getifaddrs(&list)) return 0;
    for (const struct ifaddrs *i = list; i && n < max; i = i->ifa_next) {
        uint8_t mask[16];
        hki_network *to = &out[n];
        if (!(i->ifa_flags & IFF_UP) || !bytes_of(i->ifa_addr, to->address) ||
            !bytes_of(i->ifa_netmask, mask))
            continue;
        to->bits = is_v4(to->address) ? 96 : 0;
        while (to->bits < 128 && mask[to->bits / 8] >> (7 - to->bits % 8) & 1)
            to->bits++;
        to->rate = hki_link_rate(i->ifa_name);
        to->kind = kind_of(i, to->rate);
        to->interface = if_nametoindex(i->ifa_name);
        n++;
    }
    freeifaddrs(list);
    return n;
}

static bool describe(const struct ifaddrs *i, bool v4, hki_subnet *out)
{
    uint8_t address[16], mask[16], bits = 0;
    char text[64];
    if ((i->ifa_flags & (IFF_UP | IFF_LOOPBACK)) != IFF_UP || !bytes_of(i->ifa_addr, address) ||
        !bytes_of(i->ifa_netmask, mask) || is_v4(address) != v4 || order_of(i, address) < 0)
        return false;
    *out = (hki_subnet){.numa_node = -1};
    snprintf(out->interface, sizeof out->interface, "%s", i->ifa_name);
    hki_address_unpack(address, text);
    snprintf(out->address, sizeof out->address, "%.45s", text);
    for (int k = v4 ? 12 : 0; k < 16; k++) {
        address[k] &= mask[k];
        bits += (uint8_t)__builtin_popcount(mask[k]);
    }
    hki_address_unpack(address, text);
    snprintf(out->subnet, sizeof out->subnet, "%.45s/%u", text, bits);
    if (sscanf(i->ifa_name, "%15[^:]", text) == 1) has_adapter(text, 3, out); /* without an alias */
    return true;
}

void hki_subnets(hki_subnet *networks, uint32_t capacity)
{
    struct ifaddrs *list;
    uint32_t n = 0;
    if (getifaddrs(&list)) return;
    for (int v4 = 1; v4 >= 0; v4--)
        for (const struct ifaddrs *i = list; i && n < capacity; i = i->ifa_next)
            n += describe(i, v4, &networks[n]);
    freeifaddrs(list);
}

const hki_network *hki_network_of(const hki_network *networks, size_t n, const uint8_t address[16])
{
    const hki_network *found = NULL;
    for (const hki_network *i = networks; i < networks + n; i++)
        if (begins_alike(i->address, address, i->bits) && (!found || i->bits > found->bits))
            found = i;
    return found;
}
