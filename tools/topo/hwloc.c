/* SPDX-License-Identifier: Apache-2.0
 * Discovers this machine with hwloc 2, which is loaded at run time. The declarations follow the ABI
 * of libhwloc.so.15, so building needs no hwloc.h. Other major versions have another ABI. */
#include "topo.h"

#include "os/library.h"
#include "os/network.h"

#include <stdio.h>
#include <string.h>

enum { FILTER_KEEP_IMPORTANT = 3 };

typedef union hwloc_attributes {
    uint64_t bytes; /* of a NUMA node or a cache */
    int os_device;
    struct {
        uint16_t address[3], class_id, ids[5];
        float gb_per_s;
    } pci;
} hwloc_attributes;

typedef struct hwloc_object {
    int type;
    char *subtype;
    unsigned os_index;
    char *name;
    uint64_t total_memory;
    hwloc_attributes *attr;
    int depth, logical_index;
    struct hwloc_object *cousins[2], *parent;
    unsigned sibling_rank;
    struct hwloc_object *next_sibling, *prev_sibling;
    unsigned arity;
    struct hwloc_object **children, *first_child, *last_child;
    unsigned symmetric, memory_arity;
    struct hwloc_object *memory_first_child;
    unsigned io_arity;
    struct hwloc_object *io_first_child;
    unsigned misc_arity;
    void *misc_first_child, *sets[4];
    char *(*infos)[2]; /* name and value */
    unsigned infos_count;
    void *userdata;
    uint64_t gp_index;
} hwloc_object;

static const char *(*type_string)(int);
static int (*set_info)(hwloc_object *, const char *, const char *);

/* Adds `o`, its later siblings and their descendants. Stores link speeds for the capture. */
static void walk(topo_node *parent, hwloc_object *o, int depth)
{
    for (; o && depth < DEPTH; o = o->next_sibling) {
        topo_object object = {.type = type_string(o->type),
                              .name = o->name ? o->name : "",
                              .index = o->os_index == UINT32_MAX ? 0 : (int)o->os_index,
                              .id = (int)o->gp_index};
        if (!strcmp(object.type, "NUMANode") || strstr(object.type, "Cache")) {
            object.bytes = (long)o->attr->bytes;
        } else if (!strcmp(object.type, "PCIDev")) {
            object.pci_class = o->attr->pci.class_id;
            object.pci_gb_per_s = o->attr->pci.gb_per_s;
        } else if (!strcmp(object.type, "OSDev")) {
            char speed[24];
            object.os_device = o->attr->os_device;
            snprintf(speed, sizeof speed, "%ld", hki_link_mbit(object.name));
            if (*speed != '-') set_info(o, "Speed", speed);
        }
        topo_node *node = add_object(parent, &object);
        for (unsigned i = 0; i < o->infos_count; i++)
            add_info(node, o->infos[i][0], o->infos[i][1]);
        walk(node, o->memory_first_child, depth + 1);
        walk(node, o->first_child, depth + 1);
        walk(node, o->io_first_child, depth + 1);
    }
}

char *ask_hwloc(topo_node *root, bool *is_local)
{
    static void *topology; /* never destroyed: it owns the capture */
    static char *xml;
    int bytes;
    int (*init)(void **), (*filter)(void *, int), (*load)(void *), (*is_this_system)(void *);
    int (*write)(void *, char **, int *, long);
    hwloc_object *(*object)(void *, int, unsigned);
    const hki_function functions[] = {{&init, "hwloc_topology_init", false},
                                      {&filter, "hwloc_topology_set_io_types_filter", false},
                                      {&load, "hwloc_topology_load", false},
                                      {&object, "hwloc_get_obj_by_depth", false},
                                      {&write, "hwloc_topology_export_xmlbuffer", false},
                                      {&is_this_system, "hwloc_topology_is_thissystem", true},
                                      {&type_string, "hwloc_obj_type_string", false},
                                      {&set_info, "hwloc_obj_add_info", false}};
    if (hki_library_load("libhwloc.so.15", functions, HKI_COUNT(functions))) return NULL;
    if (init(&topology) || filter(topology, FILTER_KEEP_IMPORTANT) || load(topology)) return NULL;
    if (is_this_system && !is_this_system(topology)) *is_local = false;
    walk(root, object(topology, 0, 0), 1);
    if (write(topology, &xml, &bytes, 0))
        argp_failure(NULL, TOOL_COMMUNICATOR, 0, "hwloc cannot export this machine");
    return xml;
}
