/* SPDX-License-Identifier: Apache-2.0
 * Typed values: every setting stays in its range, and white space changes no result. */
#include "os/env.h"
#include "target.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *text = strndup(size ? (const char *)data : "", size), *padded;
    uint64_t a, b;
    if (!text || asprintf(&padded, "\xef\xbb\xbf %s \r\n", text) < 0) abort();
    for (size_t i = 0; hki_setting_at(i); i++) {
        const hki_setting *s = hki_setting_at(i);
        const bool valid = hki_setting_parse(s, text, &a);
        if (valid != hki_setting_parse(s, padded, &b) || (valid && a != b)) abort();
        if (valid && a && (a < s->low || (s->high && a > s->high))) abort();
    }
    if (hki_parse_range(text, &a, &b) && a > b) abort();
    if (strcmp(hki_strip(text), hki_strip(padded)) != 0) abort();
    free(padded);
    free(text);
    return 0;
}
