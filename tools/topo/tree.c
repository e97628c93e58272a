/* SPDX-License-Identifier: Apache-2.0
 * Builds the tree that `hocket topo` draws, and describes its levels from /sys without hwloc. */
#include "devices.h"

#include <glob.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

void append(topo_node *o, const char *format, ...)
{
    const size_t used = strlen(o->label);
    char raw[TEXT];
    va_list args;
    va_start(args, format);
    vsnprintf(raw, sizeof raw, format, args);
    va_end(args);
    hki_escape_as(o->label + used, TEXT - used, raw, strlen(raw), HKI_TERMINAL);
}

topo_node *add(topo_node *parent, topo_node child)
{
    topo_node **o = &parent->child;
    while (*o && ((*o)->number != child.number || strcmp((*o)->label, child.label)))
        o = &(*o)->next;
    if (!*o) *o = memcpy(tool_alloc(sizeof child), &child, sizeof child);
    return *o;
}

int print_numbers(FILE *out, const char *what, const bool has[MOST])
{
    char text[5 * MOST];
    return *output_ranges(text, sizeof text, has, MOST, 2) ? fprintf(out, "%s%s", what, text) : 0;
}

/* What CPUs can share, from the outermost to the innermost, and the files of a CPU that say it. The
 * first or second number in `about` is a size in KiB, or 0. */
static const struct {
    const char *type, *label; /* a number follows a space */
    const char *shared_by, *about;
    int size;
} groups[] = {
    {"Machine", "machine", NULL, NULL, 0},
    {"Package", "package ", "topology/package_cpus_list", "topology/physical_package_id", 1},
    {"Group", "group", NULL, NULL, 0},
    {"NUMANode", "NUMA node ", "node*/cpulist", "node*/meminfo", 1},
    {"L3Cache", "L3", "cache/index3/shared_cpu_list", "cache/index3/size", 0},
    {"L2Cache", "L2", "cache/index2/shared_cpu_list", "cache/index2/size", 0},
    {"L1Cache", "L1", "cache/index0/shared_cpu_list", "cache/index0/size", 0},
    {"Core", "core", "topology/core_cpus_list", "topology/core_id", 1},
    {"PU", "CPU ", NULL, NULL, 0},
};
enum { GROUPS = sizeof groups / sizeof *groups };

topo_node *add_object(topo_node *parent, const topo_object *object)
{
    const int index = object->index;
    const long size = object->bytes;
    const int unit = size >= 1 << 30 ? 2 : size >= 1 << 20;
    topo_node o = {.number = object->id};
    for (size_t i = 0; i < GROUPS; i++) {
        if (strcmp(object->type, groups[i].type)) continue;
        o.kind = i == GROUPS - 1 ? CPU : GROUP;
        if (o.kind == CPU) o.number = index;
        append(&o, "%s", groups[i].label);
        if (strchr(o.label, ' ')) append(&o, size > 0 ? "%d," : "%d", index);
        if (size > 0) append(&o, " %.5g %ciB", (double)size / (1024 << 10 * unit), "KMG"[unit]);
        return add(parent, o);
    }
    const bool named = object->os_device == OSDEV_NETWORK || object->os_device == OSDEV_OPENFABRICS;
    const bool gpu = object->pci_class >> 8 == PCI_DISPLAY;
    if (gpu || object->pci_class >> 8 == PCI_NETWORK || (named && parent->kind != NETWORK)) {
        const double rate = object->pci_gb_per_s;
        o.kind = gpu ? GPU : NETWORK;
        if (rate > 0) append(&o, "PCI %.3g GB/s, ", rate);
        append(&o, gpu ? "GPU" : "network");
        parent = add(parent, o);
    }
    if (named) append(parent, " %s", object->name);
    return parent;
}

void add_info(topo_node *o, const char *name, const char *value)
{
    if (!strcmp(name, "HostName") || (o->kind == GPU && !strcmp(name, "PCIDevice")))
        append(o, " %s", value);
    if (o->kind == NETWORK && !strcmp(name, "Speed") && *value != '-')
        append(o, " %g Gbit/s", strtod(value, NULL) / 1000);
}

static long number(const capture_element *e, const char *name)
{
    return strtol(capture_get(e, name), NULL, 10);
}

void read_machine(topo_node *parent, const capture_element *element)
{
    for (const capture_element *e = element->child; e; e = e->next) {
        if (e->is_info) {
            add_info(parent, capture_get(e, "name"), capture_get(e, "value"));
            continue;
        }
        const topo_object object = {
            .type = capture_get(e, "type"),
            .name = capture_get(e, "name"),
            .index = (int)number(e, "os_index"),
            .id = (int)number(e, "gp_index"),
            .bytes = number(e, "local_memory") | number(e, "cache_size"), /* one of them */
            .os_device = (int)number(e, "osdev_type"),
            .pci_class = (int)strtol(capture_get(e, "pci_type"), NULL, 16),
            .pci_gb_per_s = strtod(capture_get(e, "pci_link_speed"), NULL),
        };
        read_machine(add_object(parent, &object), e);
    }
}

/* ---- This machine */

/* Reads the first two numbers of a file, whose name may be a pattern. */
static bool read_numbers(long value[2], const char *folder, const char *name, const char *file)
{
    char text[TEXT], *at = text;
    glob_t found;
    snprintf(text, sizeof text, "/sys/%s/%s/%s", folder, name, file);
    const bool read = !glob(text, 0, NULL, &found) &&
                      hki_file_scan(found.gl_pathv[0], "%99[^\n]", text) == 1;
    globfree(&found);
    for (int i = 0; read && i < 2; i++) {
        at += strcspn(at, "-0123456789");
        value[i] = strtol(at, &at, 10);
    }
    return read;
}

/* In the form of hwloc, but the way to each CPU is written in full: `add` joins them. */
capture_element *ask_sys(void)
{
    static const char cpus[] = "devices/system/cpu";
    char name[TEXT] = "";
    long shared_by[2], about[2];
    capture_element *document = capture_add(NULL);
    capture_element *machine = capture_add_object(document, "Machine");
    gethostname(name, sizeof name - 1);
    capture_add_info(machine, "HostName", name);
    for (long cpu = 0; cpu < sysconf(_SC_NPROCESSORS_CONF); cpu++) {
        capture_element *o = machine;
        snprintf(name, sizeof name, "cpu%ld", cpu);
        for (size_t i = 0; i < GROUPS; i++)
            if (groups[i].about && read_numbers(shared_by, cpus, name, groups[i].shared_by) &&
                read_numbers(about, cpus, name, groups[i].about)) {
                o = capture_add_object(o, groups[i].type);
                capture_set(o, "gp_index", "%ld", shared_by[0]);
                capture_set(o, "os_index", "%ld", about[0]);
                capture_set(o, "cache_size", "%ld", about[groups[i].size] << 10);
            }
        if (o != machine) capture_set(capture_add_object(o, "PU"), "os_index", "%ld", cpu);
    }
    pci_add_devices(machine);
    return document;
}
