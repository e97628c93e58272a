/* SPDX-License-Identifier: Apache-2.0
 * Text escaping for hocket's own tools. May change with any release. Callers own all buffers. */
#ifndef HOCKET_UNSTABLE_ESCAPE_H
#define HOCKET_UNSTABLE_ESCAPE_H

#include <hocket/hocket.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef enum hk_tool_syntax {
    HK_TOOL_TERMINAL, /* control characters and invalid bytes become \n, \x1b or \u202e */
    HK_TOOL_JSON,     /* the inside of a string, which may stand in an HTML script element */
    HK_TOOL_XML       /* text or an attribute value in XML, SVG or HTML */
} hk_tool_syntax;

/* Writes as many whole characters of text[bytes] as fit into out[capacity], as valid UTF-8 with a
 * terminating zero. Returns the bytes consumed; a capacity of 16 holds any one character. */
HK_API size_t hk_tool_escape(char *out, size_t capacity, const char *text, size_t bytes,
                             hk_tool_syntax syntax);

/* Returns `bytes`, less the length of an incomplete UTF-8 sequence at the end of text[bytes]. */
HK_API size_t hk_tool_utf8_boundary(const char *text, size_t bytes);

#ifdef __cplusplus
}
#endif
#endif
