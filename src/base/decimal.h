/* SPDX-License-Identifier: Apache-2.0
 * Number formatting for signal handlers, which must not call snprintf. */
#ifndef HKI_DECIMAL_H
#define HKI_DECIMAL_H

#include <stdint.h>

#define HKI_DECIMAL_BYTES 21

/* Returns the digits, which lie in the caller's buffer. */
static inline const char *hki_decimal(uint64_t value, char buffer[HKI_DECIMAL_BYTES])
{
    char *at = buffer + HKI_DECIMAL_BYTES;
    *--at = 0;
    do {
        *--at = (char)('0' + value % 10);
        value /= 10;
    } while (value);
    return at;
}

#endif
