/* SPDX-License-Identifier: Apache-2.0
 * Environment variables. All of them are in one table, which `hocket info env` prints. */
#ifndef HKI_ENV_H
#define HKI_ENV_H

#include "base/value.h"

typedef struct hki_setting {
    const char *name, *values, *meaning;
} hki_setting;
const hki_setting *hki_settings_known(size_t *n);
/* The value, NULL if unset or empty; it belongs to the environment. The table has the name. */
const char *hki_env(const char *name);
/* Is a variable set whose name is almost one of the table? Then which, and what it should be. */
bool hki_env_misspelt(char wrong[64], const char **right);

#endif
