/* SPDX-License-Identifier: Apache-2.0 */
#include "capture.h"

#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

capture_element *capture_add(capture_element *parent)
{
    capture_element *element = tool_alloc(sizeof *element);
    element->parent = parent;
    if (!parent) return element;
    *(parent->child ? &parent->last_child->next : &parent->child) = element;
    return parent->last_child = element;
}

void capture_set(capture_element *element, const char *name, const char *format, ...)
{
    element->attributes = tool_grow(element->attributes, element->attribute_count,
                                    sizeof *element->attributes);
    char **attribute = element->attributes[element->attribute_count++];
    va_list args;
    va_start(args, format);
    const int length = vasprintf(&attribute[1], format, args);
    va_end(args);
    if (length < 0 || !(attribute[0] = strdup(name))) tool_fail(TOOL_COMMUNICATOR, "out of memory");
}

capture_element *capture_add_object(capture_element *parent, const char *type)
{
    capture_element *object = capture_add(parent);
    capture_set(object, "type", "%s", type);
    return object;
}

void capture_add_info(capture_element *parent, const char *name, const char *value)
{
    capture_element *info = capture_add(parent);
    info->is_info = true;
    capture_set(info, "name", "%s", name);
    capture_set(info, "value", "%s", value);
}

const char *capture_get(const capture_element *element, const char *name)
{
    for (size_t i = 0; i < element->attribute_count; i++)
        if (!strcmp(element->attributes[i][0], name)) return element->attributes[i][1];
    return "";
}

/* Not output_text: hwloc's built-in parser drops a value with numeric references. */
static void write_value(FILE *out, const char *value)
{
    static const char special[] = "<>&\"", *const entities[] = {"&lt;", "&gt;", "&amp;", "&quot;"};
    for (const char *at = value; *at; at++) {
        const char *found = strchr(special, *at);
        if (found)
            fputs(entities[found - special], out);
        else
            fputc(*at >= ' ' && *at <= '~' ? *at : '?', out);
    }
}

void capture_write(FILE *out, const capture_element *element)
{
    for (; element; element = element->next) {
        fputs(element->is_info ? "<info" : "<object", out);
        for (size_t i = 0; i < element->attribute_count; i++) {
            fprintf(out, " %s=\"", element->attributes[i][0]);
            write_value(out, element->attributes[i][1]);
            fputc('"', out);
        }
        fputs(element->child ? ">\n" : "/>\n", out);
        capture_write(out, element->child);
        if (element->child) fputs("</object>\n", out);
    }
}

void capture_free(capture_element *element)
{
    for (capture_element *next; element; element = next) {
        next = element->next;
        capture_free(element->child);
        for (size_t i = 0; i < element->attribute_count; i++) {
            free(element->attributes[i][0]);
            free(element->attributes[i][1]);
        }
        free(element->attributes);
        free(element);
    }
}
