/* SPDX-License-Identifier: Apache-2.0
 * How often a test repeats what depends on chance. ROUNDS=1000 build/tests/NAME_test repeats it
 * more often. */
#ifndef TEST_ROUNDS_H
#define TEST_ROUNDS_H

#include <stdlib.h>

static inline int rounds(int usual)
{
    const char *given = getenv("ROUNDS");
    const int n = given ? atoi(given) : 0;
    return n > 0 ? n : usual;
}

#endif
