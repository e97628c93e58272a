/* SPDX-License-Identifier: Apache-2.0
 * Reads topology captures. hwloc's importer cannot replace this: captures must open on hosts
 * without hwloc, it rejects those written from /sys, and 2.9 crashes on missing attributes. */
#include "topo.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Replaces XML's references to ASCII characters in place. */
static void unescape(char *text)
{
    static const char *const entities[] = {"&lt;", "&gt;", "&amp;", "&quot;", "&apos;"};
    for (char *at = text; (at = strchr(at, '&')); at++) {
        const char *end = strchr(at, ';');
        long code = at[1] == '#' ? strtol(at + 2, NULL, 10) : 0;
        for (size_t i = 0; i < sizeof entities / sizeof *entities; i++)
            if (!strncmp(at, entities[i], strlen(entities[i]))) code = (uint8_t) "<>&\"'"[i];
        if (!end || code < 1 || code > 127) continue;
        *at = (char)code;
        memmove(at + 1, end + 1, strlen(end + 1) + 1);
    }
}

const char *capture_value(const char *tag, const char *name)
{
    char key[32];
    const int n = snprintf(key, sizeof key, " %s=\"", name);
    const char *at = memmem(tag, strcspn(tag, ">"), key, (size_t)n);
    return at ? at + n : NULL;
}

const char *capture_attribute(const char *tag, const char *name, char out[TEXT])
{
    const char *at = capture_value(tag, name);
    snprintf(out, TEXT, "%.*s", at ? (int)strcspn(at, "\"") : 0, at ? at : "");
    unescape(out);
    return out;
}

static long number(const char *tag, const char *name)
{
    char text[TEXT];
    return strtol(capture_attribute(tag, name, text), NULL, 10);
}

static topo_node *read_object(topo_node *parent, const char *tag)
{
    char type[TEXT], name[TEXT], pci_type[TEXT], speed[TEXT];
    const topo_object object = {
        .type = capture_attribute(tag, "type", type),
        .name = capture_attribute(tag, "name", name),
        .index = (int)number(tag, "os_index"),
        .id = (int)number(tag, "gp_index"),
        .bytes = number(tag, "local_memory") | number(tag, "cache_size"), /* one of them */
        .os_device = (int)number(tag, "osdev_type"),
        .pci_class = (int)strtol(capture_attribute(tag, "pci_type", pci_type), NULL, 16),
        .pci_gb_per_s = strtod(capture_attribute(tag, "pci_link_speed", speed), NULL),
    };
    return add_object(parent, &object);
}

void read_machine(topo_node *root, const char *text)
{
    topo_node *inside[DEPTH] = {root};
    char name[TEXT], value[TEXT];
    int depth = 0;
    for (const char *tag = text; (tag = strchr(tag, '<')); tag++) {
        topo_node *o = inside[depth];
        if (!strncmp(tag, "</object", 8) && depth) depth--;
        if (!strncmp(tag, "<info ", 6))
            add_info(o, capture_attribute(tag, "name", name),
                     capture_attribute(tag, "value", value));
        if (strncmp(tag, "<object ", 8) || depth + 1 == DEPTH) continue;
        inside[depth + 1] = read_object(o, tag);
        if (tag[strcspn(tag, ">") - 1] != '/') depth++;
    }
}
