/* SPDX-License-Identifier: Apache-2.0
 * Writes text from users and peers to streams, escaped. Callers own the streams. */
#ifndef HOCKET_OUTPUT_H
#define HOCKET_OUTPUT_H

#include "base/escape.h"

#include <stdbool.h>
#include <stdio.h>

/* Writes `text`, escaped for `syntax`. Returns the number of characters written. */
int output_text(FILE *stream, const char *text, hki_syntax syntax);
/* Formats one line, escapes it for a terminal and appends a newline. */
__attribute__((format(printf, 2, 3))) void output_line(FILE *stream, const char *format, ...);
/* Formats the indices that are set in has[n] as "0,2,5-7", with a hyphen for runs of `shortest` or
 * more. Stops with "..." 32 bytes before the end of `text`, which it returns. */
char *output_ranges(char *text, size_t bytes, const bool *has, int n, int shortest);
/* Replaces stderr by a line-buffered stream that escapes everything but newlines. This covers the
 * messages of argp and getopt too. The file descriptor, which ranks inherit, is not affected. */
void output_escape_stderr(void);
/* Escapes a name for one line of a message; the filter of stderr would let its newlines pass. The
 * result is valid until the next call. */
const char *output_escaped(const char *text);

typedef struct json_writer {
    FILE *to;
    bool is_compact;  /* no space after commas and colons */
    bool needs_comma; /* before the next member or element */
} json_writer;

/* Continues a JSON document. `format` is JSON without commas and without quotes around keys, as in
 * "{rank:%u host:%s times:[". %s writes an escaped string, or null for NULL. Numbers take printf's
 * d, u, x, f and g, with l, ll or z. White space is kept only from a newline on. */
__attribute__((format(printf, 2, 3))) void json_write(json_writer *, const char *format, ...);

#endif
