/* SPDX-License-Identifier: Apache-2.0
 * Reads a text file that a user has named, without loading much of one that is named by mistake.
 * docs/reference/cli.md lists the limits. */
#ifndef HOCKET_TOOL_INPUT_H
#define HOCKET_TOOL_INPUT_H

#include "tool.h"

#include <stdio.h>

typedef struct input_format {
    const char *name; /* "a topology capture" */
    uint64_t max_bytes;
    /* Returns whether a file may start with this text, which is at least 8 MiB long. */
    int (*may_start)(const char *text, size_t bytes, char error[HK_TOOL_TEXT]);
} input_format;

/* Returns the contents of a file or pipe, followed by a NUL; the caller frees them. Ends the
 * process if they cannot be read, exceed the limit, or start wrongly. */
char *input_read(FILE *, const char *path, const input_format *, size_t *bytes);

#endif
