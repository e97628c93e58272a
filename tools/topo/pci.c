/* SPDX-License-Identifier: Apache-2.0
 * Describes GPUs and network interfaces from /sys, in the form of hwloc, for hosts without it. */
#include "devices.h"

#include "os/network.h"

#include <glob.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define PCI_DEVICES "/sys/bus/pci/devices"

enum { CLASS_OTHER_BRIDGE = 0x0680, BITMAP_BYTES = MOST / 32 * 9 + 1 };

/* Reads the first line of a file; "" if there is none. */
static const char *read_line(const char *folder, const char *file, char *line, int bytes)
{
    char path[PATH_MAX + TEXT];
    snprintf(path, sizeof path, "%s/%s", folder, file);
    FILE *stream = fopen(path, "re");
    if (!stream || !fgets(line, bytes, stream)) *line = 0;
    if (stream) fclose(stream);
    line[strcspn(line, "\n")] = 0;
    return line;
}

/* Returns -1 if the file is missing. */
static long read_number(const char *folder, const char *file)
{
    char line[TEXT];
    return *read_line(folder, file, line, sizeof line) ? strtol(line, NULL, 0) : -1;
}

bool pci_is_nvswitch(const char *address)
{
    char folder[2 * TEXT];
    snprintf(folder, sizeof folder, PCI_DEVICES "/%s", address);
    return read_number(folder, "class") >> 8 == CLASS_OTHER_BRIDGE &&
           read_number(folder, "vendor") == VENDOR_NVIDIA;
}

static void set_numa_node(capture_element *bridge, const char *device)
{
    char cpus[BITMAP_BYTES];
    long node = read_number(device, "numa_node");
    if (node < 0 && access("/sys/devices/system/node/node1", F_OK)) node = 0;
    if (node < 0 || node >= MOST) return;
    char zeros[MOST / 32 * 4 + 1] = "";
    for (long word = 0; word < node / 32; word++)
        memcpy(zeros + 4 * word, ",0x0", 5);
    capture_set(bridge, "nodeset", "0x%08x%s", 1U << node % 32, zeros);
    capture_set(bridge, "cpuset", "%s", read_line(device, "local_cpus", cpus, sizeof cpus));
}

/* Adds an object for each bridge in a path such as /sys/devices/pci0000:3a/0000:3a:00.0/DEVICE.
 * Returns the innermost. */
static capture_element *add_bridges(capture_element *machine, const char *device)
{
    char name[TEXT], domain[9], bus[3];
    capture_element *bridge = machine;
    for (const char *at = device, *end; (end = strchr(at, '/')); at = end + 1) {
        snprintf(name, sizeof name, "%.*s", (int)(end - at), at);
        if (bridge == machine && sscanf(name, "pci%8[0-9a-f]:%2[0-9a-f]", domain, bus) == 2) {
            bridge = capture_add_object(bridge, "Bridge");
            capture_set(bridge, "bridge_pci", "%s:[%s-%s]", domain, bus, bus);
            set_numa_node(bridge, device);
        } else if (bridge != machine && sscanf(name, "%8[0-9a-f]:%2[0-9a-f]:", domain, bus) == 2) {
            bridge = capture_add_object(bridge, "Bridge");
            capture_set(bridge, "pci_busid", "%s", name);
        }
    }
    return bridge;
}

/* Adds those of `interfaces` that belong to `device`, and empties their paths. If `device` is NULL,
 * adds the remaining ones. */
static void add_interfaces(capture_element *parent, const glob_t *interfaces, int type,
                           const char *device)
{
    for (size_t i = 0; i < interfaces->gl_pathc; i++) {
        char *link = interfaces->gl_pathv[i], target[PATH_MAX], name[TEXT];
        if (sscanf(link, "/sys/class/%*[^/]/%100[^/]", name) != 1) continue;
        /* A virtio device lies below its PCI device. */
        if (device && (!realpath(link, target) || strncmp(target, device, strlen(device)) != 0))
            continue;
        capture_element *interface = capture_add_object(parent, "OSDev");
        char speed[24];
        capture_set(interface, "osdev_type", "%d", type);
        capture_set(interface, "gp_index", "%zu", i);
        capture_set(interface, "name", "%s", name);
        snprintf(speed, sizeof speed, "%ld", hki_link_mbit(name));
        capture_add_info(interface, "Speed", speed);
        *link = 0;
    }
}

void pci_add_devices(capture_element *machine)
{
    glob_t devices = {0}, networks = {0}, rdma = {0};
    glob(PCI_DEVICES "/*", 0, NULL, &devices);
    glob("/sys/class/net/*/device", 0, NULL, &networks);
    glob("/sys/class/infiniband/*/device", 0, NULL, &rdma);
    for (size_t i = 0; i < devices.gl_pathc; i++) {
        char device[PATH_MAX];
        if (!realpath(devices.gl_pathv[i], device)) continue;
        const long pci_class = read_number(device, "class") >> 8;
        if (pci_class >> 8 != PCI_DISPLAY && pci_class >> 8 != PCI_NETWORK) continue;
        capture_element *o = capture_add_object(add_bridges(machine, device), "PCIDev");
        /* `add` would join it with an interface of the same label and gp_index. */
        capture_set(o, "gp_index", "%zu", networks.gl_pathc + i);
        capture_set(o, "pci_busid", "%s", strrchr(device, '/') + 1);
        capture_set(o, "pci_type", "%04lx [%04lx:%04lx]", pci_class, read_number(device, "vendor"),
                    read_number(device, "device"));
        add_interfaces(o, &networks, OSDEV_NETWORK, device);
        add_interfaces(o, &rdma, OSDEV_OPENFABRICS, device);
    }
    add_interfaces(machine, &networks, OSDEV_NETWORK, NULL);
    globfree(&devices);
    globfree(&networks);
    globfree(&rdma);
}
