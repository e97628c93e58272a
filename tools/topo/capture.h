/* SPDX-License-Identifier: Apache-2.0
 * A topology capture: the <object> and <info> elements of hwloc's XML, as a tree. */
#ifndef HOCKET_TOOL_CAPTURE_H
#define HOCKET_TOOL_CAPTURE_H

#include "common/tool.h"

#include <stdio.h>

typedef struct capture_element {
    bool is_info;           /* else it is an object */
    char *(*attributes)[2]; /* name and value */
    size_t attribute_count;
    struct capture_element *parent, *child, *last_child, *next;
} capture_element;

/* Appends an object without attributes. Without a parent, it is the document that holds all. */
capture_element *capture_add(capture_element *parent);
__attribute__((format(printf, 3, 4))) void capture_set(capture_element *, const char *name,
                                                       const char *format, ...);
/* Appends an object of that type, and returns it. */
capture_element *capture_add_object(capture_element *parent, const char *type);
void capture_add_info(capture_element *parent, const char *name, const char *value);
/* Returns an attribute's value, which is "" if it is absent. */
const char *capture_get(const capture_element *, const char *name);
/* Writes an element, its later siblings and their descendants as XML. */
void capture_write(FILE *, const capture_element *);
void capture_free(capture_element *); /* accepts NULL */

/* ---- xml.c */

/* Returns whether the XML library is installed. */
bool xml_load(void);
/* Returns a document with at least one object, or NULL with the cause. */
capture_element *xml_parse(const char *text, size_t bytes, char error[HK_TOOL_TEXT]);
/* Returns whether a capture may start with this text. */
int xml_may_start(const char *text, size_t bytes, char error[HK_TOOL_TEXT]);

#endif
