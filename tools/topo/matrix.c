/* SPDX-License-Identifier: Apache-2.0
 * Prints how each GPU and NIC is connected to each GPU, in the terms of `nvidia-smi topo -m`. */
#include "devices.h"

#include <stdlib.h>
#include <string.h>

typedef enum {
    PATH_NVLINK,
    PATH_PIX,
    PATH_PXB,
    PATH_PHB,
    PATH_NODE,
    PATH_SYS,
    PATH_UNKNOWN,
    PATH_KINDS
} path_kind;

static const struct {
    const char *name, *meaning;
} paths[PATH_KINDS] = {
    [PATH_NVLINK] = {"NV#", "# NVLinks, direct or through NVSwitch"},
    [PATH_PIX] = {"PIX", "at most one PCIe switch"},
    [PATH_PXB] = {"PXB", "several PCIe switches, but no host bridge"},
    [PATH_PHB] = {"PHB", "one PCIe host bridge"},
    [PATH_NODE] = {"NODE", "two host bridges of one NUMA node"},
    [PATH_SYS] = {"SYS", "two host bridges of different or unknown NUMA nodes"},
    [PATH_UNKNOWN] = {"N/A", "not in the PCI tree"},
};

static int links_to(const topo_device *gpu, pci_address peer)
{
    int links = 0;
    for (int i = 0; i < gpu->link_count; i++)
        links += gpu->peers[i] == peer;
    return links;
}

static int nvlinks_between(const topo_device *a, const topo_device *b)
{
    /* In a container, NVML may report only one end of a link. */
    const int from_a = links_to(a, b->address), from_b = links_to(b, a->address);
    const int switch_a = links_to(a, PEER_SWITCH), switch_b = links_to(b, PEER_SWITCH);
    return (from_a > from_b ? from_a : from_b) + (switch_a < switch_b ? switch_a : switch_b);
}

static bool same_numa_node(const pci_location *a, const pci_location *b)
{
    bool nodes_a[MOST], nodes_b[MOST];
    return devices_bitmap(a->nodes, nodes_a) && devices_bitmap(b->nodes, nodes_b) &&
           !memcmp(nodes_a, nodes_b, sizeof nodes_a);
}

static path_kind pcie_path(const topo_device *from, const topo_device *to)
{
    const pci_location *a = &from->location, *b = &to->location;
    int shared = 0;
    if (!a->bridge_count || !b->bridge_count) return PATH_UNKNOWN;
    if (from->address >> 8 == to->address >> 8) return PATH_PIX; /* functions of one device */
    while (shared < a->bridge_count && shared < b->bridge_count &&
           a->bridges[shared] == b->bridges[shared])
        shared++;
    if (shared == 0) return same_numa_node(a, b) ? PATH_NODE : PATH_SYS;
    if (shared == 1) return PATH_PHB;
    /* A switch appears as one bridge for its upstream port, and below it one per downstream port.
     */
    return a->bridge_count - shared <= 1 && b->bridge_count - shared <= 1 ? PATH_PIX : PATH_PXB;
}

static void print_name(FILE *out, const topo_device *device)
{
    fprintf(out, "%s%-3d ", device->kind == GPU ? "GPU" : "NIC", device->number);
}

/* Returns the number of characters printed. */
static int print_bitmap(FILE *out, const char *bitmap)
{
    bool has[MOST];
    return devices_bitmap(bitmap, has) ? print_numbers(out, "", has) : fprintf(out, "N/A");
}

static void print_row(FILE *out, const topo_devices *devices, const topo_device *row,
                      bool used[PATH_KINDS])
{
    print_name(out, row);
    for (const topo_device *gpu = devices->all; gpu < devices->all + devices->gpus; gpu++) {
        const int links = nvlinks_between(row, gpu);
        const path_kind path = links ? PATH_NVLINK : pcie_path(row, gpu);
        used[path] |= gpu != row;
        if (gpu != row && links)
            fprintf(out, "NV%-4d ", links);
        else
            fprintf(out, "%-6s ", gpu == row ? "X" : paths[path].name);
    }
    const int width = print_bitmap(out, row->location.nodes);
    fprintf(out, "%*s", width < 6 ? 6 - width : 1, "");
    print_bitmap(out, row->location.cpus);
    fputc('\n', out);
}

static void print_address(FILE *out, pci_address address)
{
    fprintf(out, "%04x:%02x:%02x.%x", (unsigned)(address >> 24), (uint8_t)(address >> 16),
            (uint8_t)(address >> 8), (uint8_t)address);
}

static void print_peer(FILE *out, const topo_devices *devices, pci_address peer)
{
    const topo_device *gpu = devices->all, *end = gpu + devices->gpus;
    while (gpu < end && gpu->address != peer)
        gpu++;
    if (gpu < end)
        fprintf(out, "GPU%d", gpu->number);
    else if (peer == PEER_SWITCH || peer == PEER_CPU)
        fputs(peer == PEER_SWITCH ? "NVSwitch" : "the CPU", out);
    else
        print_address(out, peer);
}

static void print_device(FILE *out, const topo_devices *devices, const topo_device *device)
{
    print_name(out, device);
    print_address(out, device->address);
    if (*device->name) fputs("  ", out);
    output_text(out, device->name, HKI_TERMINAL);
    if (device->kind == GPU && device->vendor == VENDOR_NVIDIA && !device->in_nvml)
        fputs("; NVLinks unknown (no data from NVML)", out);
    for (int i = 0; i < device->link_count; i++) {
        int first = 0;
        while (device->peers[first] != device->peers[i])
            first++;
        if (first < i) continue;
        fprintf(out, "%s %d to ", i ? "," : "; NVLinks:", links_to(device, device->peers[i]));
        print_peer(out, devices, device->peers[i]);
    }
    fputc('\n', out);
}

static void print_matrix(FILE *out, const topo_devices *devices)
{
    bool used[PATH_KINDS] = {false};
    fprintf(out, "\n%7s", "");
    for (int i = 0; i < devices->gpus; i++)
        print_name(out, &devices->all[i]);
    fputs("NUMA  CPUs\n", out);
    for (int i = 0; i < devices->count; i++)
        print_row(out, devices, &devices->all[i], used);
    fputc('\n', out);
    for (int i = 0; i < devices->count; i++)
        print_device(out, devices, &devices->all[i]);
    if (devices->count > 1) fputc('\n', out);
    for (int path = 0; path < PATH_KINDS; path++)
        if (used[path]) fprintf(out, "%-6s %s\n", paths[path].name, paths[path].meaning);
}

static void print_errors(FILE *out, const capture_element *parent, int *printed)
{
    for (const capture_element *e = parent->child; e; e = e->next) {
        print_errors(out, e, printed);
        if (!e->is_info || strcmp(capture_get(e, "name"), "NVMLError") != 0) continue;
        if (!(*printed)++) fputc('\n', out);
        output_line(out, "NVML error: %s", capture_get(e, "value"));
    }
}

char *matrix_text(const capture_element *capture)
{
    char *text = NULL;
    size_t bytes;
    FILE *out = open_memstream(&text, &bytes);
    if (!out) tool_fail(TOOL_COMMUNICATOR, "out of memory");
    const topo_devices devices = devices_read(capture);
    if (devices.gpus) print_matrix(out, &devices);
    print_errors(out, capture, &(int){0});
    free(devices.all);
    fclose(out);
    return text;
}
