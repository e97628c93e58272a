/* SPDX-License-Identifier: Apache-2.0
 * Skips a cmocka test with a reason, which `make check` prints in its summary. */
#ifndef TEST_SKIP_H
#define TEST_SKIP_H

/* Only for something that the machine or the build lacks, never for a failure of hocket. */
#define SKIP_IF(condition, reason)                                                                 \
    do {                                                                                           \
        if (condition) {                                                                           \
            print_message("SKIP: %s\n", reason);                                                   \
            skip();                                                                                \
        }                                                                                          \
    } while (0)

#endif
