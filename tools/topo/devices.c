/* SPDX-License-Identifier: Apache-2.0
 * Reads the GPUs and NICs of a capture: their places in the PCI tree, and what nvml.c has added. */
#include "devices.h"

#include <stdlib.h>
#include <string.h>

int devices_bitmap(const char *bitmap, bool has[MOST])
{
    /* Words of 32 bits, the highest first. hwloc leaves a word of zeros empty. */
    size_t word = 0;
    int members = 0;
    memset(has, 0, MOST * sizeof *has);
    if (!bitmap) return 0;
    const char *end = bitmap + strspn(bitmap, "0123456789abcdefx,");
    for (const char *at = bitmap; at < end; at++)
        word += *at == ',';
    for (const char *at = bitmap; at < end; at += strcspn(at, ",") + 1, word--) {
        const unsigned long bits = strtoul(at, NULL, 16);
        for (size_t bit = 0; word < MOST / 32 && bit < 32; bit++) {
            has[word * 32 + bit] = bits >> bit & 1;
            members += has[word * 32 + bit];
        }
        if (!word) break;
    }
    return members;
}

/* Parses "0000:3b:00.0", or a host bridge's "0000:[3a-3f]", and advances `text` past it. */
static pci_address parse_address(char **text)
{
    const char *start = *text;
    pci_address address = (uint32_t)strtoul(start, text, 16);
    if (*text == start || **text != ':') return NO_ADDRESS;
    for (int field = 0; field < 3; field++) {
        const size_t separators = strspn(*text, ":[.");
        address = address << 8 | (separators ? (uint8_t)strtoul(*text + separators, text, 16) : 0);
    }
    return address;
}

static pci_address address_attribute(const capture_element *tag, const char *name)
{
    char text[TEXT], *at = text;
    snprintf(text, sizeof text, "%s", capture_get(tag, name));
    return parse_address(&at);
}

/* Returns the device at `address`, which is new if necessary. Earlier pointers become invalid. */
static topo_device *device_at(topo_devices *devices, pci_address address, topo_kind kind)
{
    for (int i = 0; i < devices->count; i++)
        if (devices->all[i].address == address && devices->all[i].kind == kind)
            return &devices->all[i];
    topo_device *all = devices->all = tool_grow(devices->all, (size_t)devices->count, sizeof *all);
    devices->gpus += kind == GPU;
    all[devices->count] = (topo_device){.kind = kind, .address = address};
    return &all[devices->count++];
}

static void read_nvml_device(topo_devices *devices, char *text)
{
    const long index = strtol(text, &text, 10);
    const pci_address address = parse_address(&text);
    if (index < 0 || index >= MOST || address == NO_ADDRESS) return;
    topo_device *gpu = device_at(devices, address, GPU);
    gpu->in_nvml = true;
    gpu->number = (int)index;
    snprintf(gpu->name, TEXT, "%s", text + strspn(text, " "));
}

static void read_nvlink(topo_devices *devices, char *text)
{
    const pci_address address = parse_address(&text);
    pci_address peer = PEER_SWITCH;
    if (strcmp(text, " switch") != 0) peer = strcmp(text, " cpu") ? parse_address(&text) : PEER_CPU;
    if (address == NO_ADDRESS || peer == NO_ADDRESS) return;
    topo_device *gpu = device_at(devices, address, GPU);
    if (gpu->link_count < NVML_LINKS) gpu->peers[gpu->link_count++] = peer;
}

/* What the objects around a tag say about it. */
typedef struct device_scope {
    pci_location location;
    int device; /* an index, or -1 outside of a GPU or NIC */
} device_scope;

static void read_info(topo_devices *devices, const device_scope *scope, const capture_element *tag)
{
    const char *name = capture_get(tag, "name");
    char value[TEXT];
    snprintf(value, sizeof value, "%s", capture_get(tag, "value"));
    if (!strcmp(name, "NVMLDevice")) read_nvml_device(devices, value);
    if (!strcmp(name, "NVLink")) read_nvlink(devices, value);
    if (strcmp(name, "PCIDevice") != 0 || scope->device < 0) return;
    topo_device *device = &devices->all[scope->device];
    if (device->kind == GPU && !*device->name) snprintf(device->name, TEXT, "%s", value);
}

static void read_pci_device(topo_devices *devices, device_scope *scope, const capture_element *tag)
{
    /* "0302 [10de:2330] ...": the class, and the vendor and model */
    const char *type = capture_get(tag, "pci_type");
    const pci_address address = address_attribute(tag, "pci_busid");
    const unsigned long base_class = strtoul(type, NULL, 16) >> 8;
    const char *ids = strchr(type, '[');
    const unsigned vendor = ids ? (unsigned)strtoul(ids + 1, NULL, 16) : 0;
    /* The display controllers of other vendors are those of BMCs and virtual machines. */
    const bool gpu = base_class == PCI_DISPLAY &&
                     (vendor == VENDOR_NVIDIA || vendor == VENDOR_AMD || vendor == VENDOR_INTEL);
    if (address == NO_ADDRESS || (!gpu && base_class != PCI_NETWORK)) return;
    topo_device *device = device_at(devices, address, gpu ? GPU : NETWORK);
    device->vendor = vendor;
    device->location = scope->location;
    scope->device = (int)(device - devices->all);
}

/* Updates `scope`, a copy of the parent's, for the object of `tag`. */
static void read_object(topo_devices *devices, device_scope *scope, const capture_element *tag)
{
    bool has[MOST];
    pci_location *at = &scope->location;
    const char *nodes = capture_get(tag, "nodeset"), *type = capture_get(tag, "type");
    /* hwloc attaches a device to the whole machine if it does not know the NUMA node. */
    if (*nodes && (strcmp(type, "Machine") != 0 || devices_bitmap(nodes, has) == 1)) {
        at->nodes = nodes;
        at->cpus = capture_get(tag, "cpuset");
    }
    if (!strcmp(type, "Bridge") && at->bridge_count < MAX_BRIDGES) {
        const char *identity = at->bridge_count ? "pci_busid" : "bridge_pci";
        at->bridges[at->bridge_count++] = address_attribute(tag, identity);
    } else if (!strcmp(type, "PCIDev")) {
        read_pci_device(devices, scope, tag);
    } else if (!strcmp(type, "OSDev") && scope->device >= 0) {
        topo_device *nic = &devices->all[scope->device];
        const size_t used = strlen(nic->name);
        if (nic->kind == NETWORK)
            snprintf(nic->name + used, TEXT - used, used ? " %s" : "%s", capture_get(tag, "name"));
    }
}

static int compare_devices(const void *left, const void *right)
{
    const topo_device *a = left, *b = right;
    if (a->kind != b->kind) return a->kind == GPU ? -1 : 1;
    if (a->in_nvml != b->in_nvml) return a->in_nvml ? -1 : 1;
    if (a->number != b->number) return a->number - b->number;
    return (a->address > b->address) - (a->address < b->address);
}

/* GPUs keep NVML's indices, which nvidia-smi prints too. Other devices follow by address. */
static void number_devices(topo_devices *devices)
{
    if (!devices->count) return;
    qsort(devices->all, (size_t)devices->count, sizeof *devices->all, compare_devices);
    for (int i = 1; i < devices->count; i++) {
        topo_device *device = &devices->all[i];
        if (!device->in_nvml && i != devices->gpus) device->number = device[-1].number + 1;
    }
}

static void read_children(topo_devices *devices, const device_scope *scope,
                          const capture_element *parent)
{
    for (const capture_element *tag = parent->child; tag; tag = tag->next) {
        if (tag->is_info) {
            read_info(devices, scope, tag);
            continue;
        }
        device_scope inner = *scope;
        read_object(devices, &inner, tag);
        read_children(devices, &inner, tag);
    }
}

topo_devices devices_read(const capture_element *capture)
{
    topo_devices devices = {0};
    read_children(&devices, &(device_scope){.device = -1}, capture);
    number_devices(&devices);
    return devices;
}
