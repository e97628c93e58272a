/* SPDX-License-Identifier: Apache-2.0
 * The tree that `hocket topo` draws, and its sources. Nodes and texts live until the process ends.
 */
#ifndef HOCKET_TOOL_TOPO_H
#define HOCKET_TOOL_TOPO_H

#include "capture.h"
#include "common/output.h"
#include "common/tool.h"

enum { MOST = 8192 /* CPUs or ranks */, TEXT = 128, DEPTH = 64, LINE = DEPTH * (TEXT + 2) };

typedef enum { ROOT, GROUP, NETWORK, GPU, HOST, CPU, RANK } topo_kind; /* GROUP: of CPUs */

typedef struct topo_node {
    topo_kind kind;
    int number;       /* of a CPU or a rank; of others what tells them apart */
    char label[TEXT]; /* escaped for a terminal */
    struct topo_node *child, *next;
} topo_node;

enum { OSDEV_NETWORK = 2, OSDEV_OPENFABRICS = 3 }; /* hwloc_obj_osdev_type_t */
enum { PCI_NETWORK = 2, PCI_DISPLAY = 3 };         /* the high byte of a PCI class */

/* The attributes of an hwloc object that are drawn; 0 where they do not apply. */
typedef struct topo_object {
    const char *type, *name;
    int index, id, os_device, pci_class;
    long bytes;
    double pci_gb_per_s;
} topo_object;

__attribute__((format(printf, 2, 3))) void append(topo_node *o, const char *format, ...);
/* Returns the child that is equal, or a new one. */
topo_node *add(topo_node *parent, topo_node child);
/* Returns the parent if this object is not drawn. */
topo_node *add_object(topo_node *parent, const topo_object *object);
void add_info(topo_node *o, const char *name, const char *value);

/* Prints `what` and the members as in "0-3,8", or nothing if there are none. Returns the number of
 * characters. */
int print_numbers(FILE *out, const char *what, const bool has[MOST]);

/* Adds this machine to `root` and returns its capture, or NULL without hwloc 2. Clears `is_local`
 * if hwloc's variables, such as HWLOC_XMLFILE, substitute another machine. */
char *ask_hwloc(topo_node *root, bool *is_local);
/* Returns a document that describes this machine. */
capture_element *ask_sys(void);
/* Adds the descendants of `element`. */
void read_machine(topo_node *parent, const capture_element *element);

#endif
