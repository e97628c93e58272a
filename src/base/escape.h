/* SPDX-License-Identifier: Apache-2.0
 * Escapes and truncates text from users and peers. Callers own all buffers; nothing allocates. */
#ifndef HKI_ESCAPE_H
#define HKI_ESCAPE_H

#include <hocket/unstable/escape.h>

#include <stddef.h>

/* Copies `text` to out[capacity], escaped for a terminal and truncated between characters. Returns
 * the length of the copy. Escaping the copy again does not change it. */
size_t hki_escape(char *out, size_t capacity, const char *text);

/* Returns the length of the longest prefix of `text` that has at most `limit` bytes and does not
 * split a UTF-8 sequence. */
size_t hki_utf8_prefix(const char *text, size_t limit);

#endif
