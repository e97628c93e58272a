/* SPDX-License-Identifier: Apache-2.0 */
#include "base/escape.h"

#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

enum { UNIT_BYTES = 16 }; /* holds one escaped character */

typedef struct utf8_character {
    enum { VALID, INCOMPLETE, INVALID } state;
    uint32_t code;
    size_t bytes;
} utf8_character;

/* Decodes the first character of a text that is not empty (RFC 3629). */
static utf8_character decode(const char *text, size_t bytes)
{
    static const uint32_t smallest[] = {0, 0, 0x80, 0x800, 0x10000};
    const uint8_t *s = (const uint8_t *)text;
    const utf8_character invalid = {INVALID, *s, 1};
    if (*s < 0x80) return (utf8_character){VALID, *s, 1};
    if (*s < 0xc2 || *s > 0xf4) return invalid;
    const size_t length = 2U + (*s >= 0xe0) + (*s >= 0xf0);
    uint32_t code = *s & (0x7fU >> length);
    for (size_t i = 1; i < length; i++) {
        if (i == bytes || (s[i] & 0xc0) != 0x80) return (utf8_character){INCOMPLETE, *s, i};
        code = code << 6 | (s[i] & 0x3fU);
    }
    const bool surrogate = code >= 0xd800 && code <= 0xdfff;
    if (code < smallest[length] || code > 0x10ffff || surrogate) return invalid;
    return (utf8_character){VALID, code, length};
}

/* C0 and C1 controls, line separators, bidirectional overrides, the BOM, and the two characters
 * that XML forbids. */
static bool is_control(uint32_t code)
{
    return code < 0x20 || (code >= 0x7f && code <= 0x9f) || (code >= 0x2028 && code <= 0x202e) ||
           (code >= 0x2066 && code <= 0x2069) || code == 0xfeff || code == 0xfffe || code == 0xffff;
}

/* Writes the escape sequence of a character. Returns its length, or 0 if none is needed. */
static int escape_one(utf8_character c, hki_syntax syntax, char out[UNIT_BYTES])
{
    const bool json = syntax == HKI_JSON;
    if (c.state != VALID) return snprintf(out, UNIT_BYTES, "%s\\x%02x", json ? "\\" : "", c.code);
    if (c.code == '\n') return snprintf(out, UNIT_BYTES, "\\n");
    if (c.code == '\r') return snprintf(out, UNIT_BYTES, "\\r");
    if (c.code == '\t') return snprintf(out, UNIT_BYTES, "\\t");
    if (is_control(c.code))
        return snprintf(out, UNIT_BYTES, json || c.code > 0x7f ? "\\u%04x" : "\\x%02x", c.code);
    if (c.code > 0x7f) return 0;
    if (json && strchr("<\"\\", (int)c.code)) return snprintf(out, UNIT_BYTES, "\\u%04x", c.code);
    if (syntax == HKI_XML && strchr("<>&\"'", (int)c.code))
        return snprintf(out, UNIT_BYTES, "&#%u;", c.code);
    return 0;
}

size_t hki_escape_as(char *out, size_t capacity, const char *text, size_t bytes, hki_syntax syntax)
{
    size_t consumed = 0, written = 0;
    bool after_multibyte = false;
    if (!capacity) return 0;
    while (consumed < bytes) {
        const utf8_character c = decode(text + consumed, bytes - consumed);
        /* Drops the rest of a character that a format such as "%.40s" has split. A single byte
         * after ASCII is more likely Latin-1, and is shown. */
        if (c.state != INCOMPLETE || (c.bytes == 1 && !after_multibyte)) {
            char unit[UNIT_BYTES];
            const size_t escaped = (size_t)escape_one(c, syntax, unit);
            const size_t length = escaped ? escaped : c.bytes;
            if (written + length >= capacity) break;
            memcpy(out + written, escaped ? unit : text + consumed, length);
            written += length;
        }
        after_multibyte = c.bytes > 1;
        consumed += c.bytes;
    }
    out[written] = 0;
    return consumed;
}

size_t hki_utf8_boundary(const char *text, size_t bytes)
{
    for (size_t tail = 1; tail <= 3 && tail <= bytes; tail++) {
        const utf8_character c = decode(text + bytes - tail, tail);
        if (c.state == INCOMPLETE && c.bytes == tail) return bytes - tail;
    }
    return bytes;
}

size_t hki_escape(char *out, size_t capacity, const char *text)
{
    hki_escape_as(out, capacity, text, strlen(text), HKI_TERMINAL);
    return strnlen(out, capacity);
}

size_t hki_utf8_prefix(const char *text, size_t limit)
{
    const size_t length = strnlen(text, limit);
    return length < limit ? length : hki_utf8_boundary(text, limit);
}
