/* SPDX-License-Identifier: Apache-2.0
 * Escapes and truncates text from users and peers. Callers own all buffers; nothing allocates. */
#ifndef HKI_ESCAPE_H
#define HKI_ESCAPE_H

#include "base/export.h"

#include <stddef.h>

typedef enum hki_syntax {
    HKI_TERMINAL, /* control characters and invalid bytes become \n, \x1b or \u202e */
    HKI_JSON,     /* the inside of a string, which may stand in an HTML script element */
    HKI_XML       /* text or an attribute value in XML, SVG or HTML */
} hki_syntax;

/* Writes as many whole characters of text[bytes] as fit into out[capacity], as valid UTF-8 with a
 * terminating zero. Returns the bytes consumed; a capacity of 16 holds any one character. */
size_t hki_escape_as(char *out, size_t capacity, const char *text, size_t bytes, hki_syntax syntax);

/* Copies `text` to out[capacity], escaped for a terminal and truncated between characters. Returns
 * the length of the copy. Escaping the copy again does not change it. */
size_t hki_escape(char *out, size_t capacity, const char *text);

/* Returns the length of the longest prefix of `text` that has at most `limit` bytes and does not
 * split a UTF-8 sequence. */
HKI_EXPORT size_t hki_utf8_prefix(const char *text, size_t limit);
/* Returns `bytes`, less the length of an incomplete UTF-8 sequence at the end of text[bytes]. */
size_t hki_utf8_boundary(const char *text, size_t bytes);

#endif
