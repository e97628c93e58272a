/* SPDX-License-Identifier: Apache-2.0
 * Describes GPUs and network interfaces from /sys, in the form of hwloc, for hosts without it. */
#include "devices.h"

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

static void write_attribute(FILE *out, const char *name, const char *value)
{
    fprintf(out, " %s=\"", name);
    output_text(out, value, HK_TOOL_XML);
    fputc('"', out);
}

static void write_numa_node(FILE *out, const char *device)
{
    char cpus[BITMAP_BYTES];
    long node = read_number(device, "numa_node");
    if (node < 0 && access("/sys/devices/system/node/node1", F_OK)) node = 0;
    if (node < 0 || node >= MOST) return;
    fprintf(out, " nodeset=\"0x%08x", 1U << node % 32);
    for (long word = 0; word < node / 32; word++)
        fputs(",0x0", out);
    fputc('"', out);
    write_attribute(out, "cpuset", read_line(device, "local_cpus", cpus, sizeof cpus));
}

/* Opens an object for each bridge in a path such as /sys/devices/pci0000:3a/0000:3a:00.0/DEVICE.
 * Returns their number. */
static int open_bridges(FILE *out, const char *device)
{
    char name[TEXT], domain[9], bus[3];
    int bridges = 0;
    for (const char *at = device, *end; (end = strchr(at, '/')); at = end + 1) {
        snprintf(name, sizeof name, "%.*s", (int)(end - at), at);
        if (!bridges && sscanf(name, "pci%8[0-9a-f]:%2[0-9a-f]", domain, bus) == 2) {
            fprintf(out, "<object type=\"Bridge\" bridge_pci=\"%s:[%s-%s]\"", domain, bus, bus);
            write_numa_node(out, device);
        } else if (bridges && sscanf(name, "%8[0-9a-f]:%2[0-9a-f]:", domain, bus) == 2) {
            fputs("<object type=\"Bridge\"", out);
            write_attribute(out, "pci_busid", name);
        } else {
            continue;
        }
        fputs(">\n", out);
        bridges++;
    }
    return bridges;
}

/* Writes those of `interfaces` that belong to `device`, and empties their paths. If `device` is
 * NULL, writes the remaining ones. */
static void write_interfaces(FILE *out, const glob_t *interfaces, int type, const char *device)
{
    for (size_t i = 0; i < interfaces->gl_pathc; i++) {
        char *link = interfaces->gl_pathv[i], target[PATH_MAX], name[TEXT];
        if (sscanf(link, "/sys/class/%*[^/]/%100[^/]", name) != 1) continue;
        /* A virtio device lies below its PCI device. */
        if (device && (!realpath(link, target) || strncmp(target, device, strlen(device)) != 0))
            continue;
        fprintf(out, "<object type=\"OSDev\" osdev_type=\"%d\" gp_index=\"%zu\"", type, i);
        write_attribute(out, "name", name);
        fprintf(out, "><info name=\"Speed\" value=\"%ld\"/></object>\n", hk_tool_link_mbit(name));
        *link = 0;
    }
}

void pci_write_devices(FILE *out)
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
        const int bridges = open_bridges(out, device);
        /* `add` would join it with an interface of the same label and gp_index. */
        fprintf(out, "<object type=\"PCIDev\" gp_index=\"%zu\"", networks.gl_pathc + i);
        write_attribute(out, "pci_busid", strrchr(device, '/') + 1);
        fprintf(out, " pci_type=\"%04lx [%04lx:%04lx]\">\n", pci_class,
                read_number(device, "vendor"), read_number(device, "device"));
        write_interfaces(out, &networks, OSDEV_NETWORK, device);
        write_interfaces(out, &rdma, OSDEV_OPENFABRICS, device);
        for (int level = 0; level <= bridges; level++)
            fputs("</object>\n", out);
    }
    write_interfaces(out, &networks, OSDEV_NETWORK, NULL);
    globfree(&devices);
    globfree(&networks);
    globfree(&rdma);
}
