/* SPDX-License-Identifier: Apache-2.0 */
#include "input.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

enum { FIRST_BYTES = 8 << 20 };

static void check_size(const char *path, const input_format *format, uint64_t bytes)
{
    const int shift = format->max_bytes >> 30 ? 30 : 20;
    if (bytes > format->max_bytes)
        tool_fail(TOOL_USAGE, "%s: it is larger than %d %s, the limit for %s", path,
                  (int)(format->max_bytes >> shift), shift == 30 ? "GiB" : "MiB", format->name);
}

char *input_read(FILE *file, const char *path, const input_format *format, size_t *bytes)
{
    struct stat s;
    char *text = NULL, error[HK_TOOL_TEXT];
    if (!fstat(fileno(file), &s) && S_ISREG(s.st_mode))
        check_size(path, format, (uint64_t)s.st_size);
    *bytes = 0;
    /* The text doubles from one check to the next, so the checks take linear time. */
    for (size_t capacity = FIRST_BYTES;; capacity = MIN(2 * capacity, format->max_bytes)) {
        char *grown = realloc(text, capacity + 2);
        if (!grown) tool_fail(TOOL_COMMUNICATOR, "%s: out of memory", path);
        text = grown;
        *bytes += fread(text + *bytes, 1, capacity + 1 - *bytes, file);
        text[*bytes] = 0;
        if (ferror(file)) tool_fail(TOOL_USAGE, "%s: %s", path, strerror(errno));
        check_size(path, format, *bytes);
        if (feof(file)) return text;
        if (!format->may_start(text, *bytes, error)) tool_fail(TOOL_USAGE, "%s: %s", path, error);
    }
}
