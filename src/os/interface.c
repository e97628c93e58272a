/* SPDX-License-Identifier: Apache-2.0
 * Reads how much the network interfaces of the machine have moved, from the kernel's counters. */
#include "os/os.h"

#include "os/network.h"

#include <inttypes.h>
#include <stdio.h>

long hki_link_mbit(const char *name)
{
    long mbit;
    return hki_file_scan(HKI_PATH("/sys/class/net/%s/speed", name), "%ld", &mbit) == 1 ? mbit : -1;
}

uint64_t hki_link_rate(const char *name)
{
    const long mbit = hki_link_mbit(name);
    return mbit > 0 ? (uint64_t)mbit * 125000 : 0;
}

size_t hki_interfaces(hki_interface *out, size_t max)
{
    char line[512];
    size_t n = 0;
    FILE *f = fopen("/proc/net/dev", "re");
    while (f && n < max && fgets(line, sizeof line, f)) {
        hki_interface *i = &out[n];
        if (sscanf(line, " %15[^:]: %" SCNu64 " %*u %*u %*u %*u %*u %*u %*u %" SCNu64, i->name,
                   &i->received, &i->sent) != 3)
            continue; /* the heads */
        i->link = hki_link_rate(i->name);
        n++;
    }
    if (f) fclose(f);
    return n;
}
