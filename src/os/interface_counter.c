/* SPDX-License-Identifier: Apache-2.0 */
#include "os/interface_counter.h"

#include <ifaddrs.h>
#include <linux/if_link.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <string.h>

static bool has_address(const struct ifaddrs *i, const uint8_t address[16])
{
    const void *own = i->ifa_addr;
    if (own && i->ifa_addr->sa_family == AF_INET)
        return !memcmp(&((const struct sockaddr_in *)own)->sin_addr, address + 12, 4);
    return own && i->ifa_addr->sa_family == AF_INET6 &&
           !memcmp(&((const struct sockaddr_in6 *)own)->sin6_addr, address, 16);
}

uint32_t hki_interface_received_bytes(const uint8_t address[16])
{
    struct ifaddrs *all;
    if (getifaddrs(&all)) return 0;
    const struct ifaddrs *named = all;
    while (named && !has_address(named, address))
        named = named->ifa_next;
    uint32_t bytes = 0;
    for (const struct ifaddrs *i = all; named && i; i = i->ifa_next)
        if (i->ifa_data && !strcmp(i->ifa_name, named->ifa_name))
            bytes = ((const struct rtnl_link_stats *)i->ifa_data)->rx_bytes;
    freeifaddrs(all);
    return bytes;
}
