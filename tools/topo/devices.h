/* SPDX-License-Identifier: Apache-2.0
 * The GPUs and NICs of a machine, and the paths between them. They are always read from a capture,
 * so that a machine and its capture print the same. */
#ifndef HOCKET_TOOL_DEVICES_H
#define HOCKET_TOOL_DEVICES_H

#include "nvml_abi.h"
#include "topo.h"

enum { VENDOR_AMD = 0x1002, VENDOR_NVIDIA = 0x10de, VENDOR_INTEL = 0x8086 };
enum { MAX_BRIDGES = 16 };

/* Domain, bus, device and function in 32, 8, 8 and 8 bits, or one of the constants. */
typedef int64_t pci_address;
enum { NO_ADDRESS = -1, PEER_SWITCH = -2, PEER_CPU = -3 };

typedef struct pci_location {
    pci_address bridges[MAX_BRIDGES]; /* from the host bridge down to the device */
    int bridge_count;                 /* 0: the device is not in the PCI tree */
    const char *cpus, *nodes;         /* hwloc bitmaps inside the capture; NULL: unknown */
} pci_location;

typedef struct topo_device {
    topo_kind kind; /* GPU or NETWORK */
    int number;     /* among its kind; NVML's index if `in_nvml` */
    unsigned vendor;
    bool in_nvml;
    pci_address address;
    pci_location location;
    char name[TEXT];               /* a GPU's model, or a NIC's interfaces; not escaped */
    pci_address peers[NVML_LINKS]; /* one for each active NVLink */
    int link_count;
} topo_device;

typedef struct topo_devices {
    topo_device *all; /* GPUs, then NICs, each by number */
    int count, gpus;
} topo_devices;

/* Reads the devices of any document. The result points into `capture`; the caller frees `all`. */
topo_devices devices_read(const capture_element *capture);
/* Sets `has` to the members of a bitmap of a pci_location. Returns their number. */
int devices_bitmap(const char *bitmap, bool has[MOST]);

/* Returns the connection matrix of the GPUs and NVML's errors as lines, escaped for a terminal, or
 * "" if the capture has neither. The caller frees the text. */
char *matrix_text(const capture_element *capture);

/* Appends NVML's GPUs, NVLinks and errors to this machine's object, if NVML is installed. */
void nvml_annotate(capture_element *machine);

/* Adds the GPUs and network interfaces in /sys. */
void pci_add_devices(capture_element *machine);
bool pci_is_nvswitch(const char *address);

#endif
