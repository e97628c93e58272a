/* SPDX-License-Identifier: Apache-2.0
 * Reads a text file that a user has named, without loading much of one that is named by mistake.
 * The limits, and what happens to a larger or foreign file:
 * - Plan: 8 GiB of UTF-8 text; exit code 2.
 * - Topology capture: 64 MiB of UTF-8 or UTF-16, with 131,072 <object> and <info> elements, 63
 *   deep; exit code 2.
 * - Trace of one rank and communicator: 64 GiB; skipped with a warning.
 * - Flight record: 1 MiB; skipped with a warning.
 * - Tune file: below 1 MiB; jobs warn and leave it unchanged, and `hocket tune` exits with 2.
 *
 * A file in another format is refused within its first 8 MiB. */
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
