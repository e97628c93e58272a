/* SPDX-License-Identifier: Apache-2.0
 * Any text can be read as a topology capture. */
#include "topo/devices.h"
#include "target.h"

static void free_nodes(topo_node *node)
{
    for (topo_node *next; node; node = next) {
        if (!memchr(node->label, 0, sizeof node->label)) abort();
        next = node->next;
        free_nodes(node->child);
        free(node);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    topo_node root = {0};
    char *text = strndup(size ? (const char *)data : "", size);
    read_machine(&root, text);
    free_nodes(root.child);
    char *matrix = matrix_text(text);
    if (strchr(matrix, '\033')) abort();
    free(matrix);
    free(text);
    return 0;
}
