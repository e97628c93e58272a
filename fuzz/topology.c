/* SPDX-License-Identifier: Apache-2.0
 * Any bytes are read as a topology capture, or refused with a cause. */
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
    char error[HK_TOOL_TEXT] = "";
    const char *text = size ? (const char *)data : "";
    capture_element *document = xml_parse(text, size, error);
    if (!document && !*error) abort();
    if (!document) return 0;
    if (!xml_may_start(text, size, error)) abort();
    read_machine(&root, document);
    free_nodes(root.child);
    char *matrix = matrix_text(document);
    if (strchr(matrix, '\033')) abort();
    free(matrix);
    capture_free(document);
    return 0;
}
