/* SPDX-License-Identifier: Apache-2.0
 * Launcher environments for tests. */
#ifndef TEST_LAUNCH_ENV_H
#define TEST_LAUNCH_ENV_H

#include "test.h"

/* Replaces the environment by "NAME=value,...". The value '@' stands for `task`. */
static inline void set_environment(const char *common, const char *own, const char *task)
{
    char list[1024], *rest = list;
    snprintf(list, sizeof list, "%s,%s", common, own);
    clearenv();
    while (rest) {
        char *value = strsep(&rest, ",");
        const char *name = strsep(&value, "=");
        if (value) setenv(name, *value == '@' ? task : value, 1);
    }
}

static inline void set(const char *name, long value)
{
    char text[24];
    snprintf(text, sizeof text, "%ld", value);
    setenv(name, text, 1);
}

#endif
