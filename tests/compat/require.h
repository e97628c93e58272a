/* SPDX-License-Identifier: Apache-2.0
 * The assertion of the programs in this folder, which link nothing but hocket. */
#ifndef TEST_COMPAT_REQUIRE_H
#define TEST_COMPAT_REQUIRE_H

#include <stdio.h>
#include <stdlib.h>

static inline void require(int holds, const char *condition, int line)
{
    if (holds) return;
    fprintf(stderr, "line %d: failed: %s\n", line, condition);
    exit(1);
}

#define REQUIRE(condition) require(condition, #condition, __LINE__)
#define OK(call) require((call) == HK_OK, #call, __LINE__)

#endif
