/* SPDX-License-Identifier: Apache-2.0
 * Reads environment variables as the settings table describes them. Every `name` must be in that
 * table. Any thread may call these functions; strings stay valid until the variable changes. */
#ifndef HKI_ENV_H
#define HKI_ENV_H

#include "base/value.h"
#include "os/settings_table.h"

/* Returns the value without surrounding white space and quotes, or NULL if it is unset or blank. A
 * path that exists with them keeps them. */
const char *hki_env(const char *name);
/* Replaces variables for the calling thread, until it passes NULL. `pairs` has a name and a value
 * for each, then NULL, and is not copied. */
HKI_EXPORT void hki_env_override(const char *const *pairs);
/* Returns `given` unless it is NULL, else the value, else the default, which may be NULL. */
const char *hki_env_text(const char *name, const char *given);
/* Returns the path, or NULL if the variable is unset, off, or turns on the default location. */
const char *hki_env_path(const char *name);
/* Parses hki_env_text(name, given). On failure, `error` names the setting and what it accepts. */
bool hki_env_value(const char *name, const char *given, uint64_t *value, char error[160]);
/* Parses a value of a row that is neither text nor path. A choice yields its index. A number, size,
 * duration or rate that is off or auto yields 0. */
HKI_EXPORT bool hki_setting_parse(const hki_setting *, const char *text, uint64_t *value);
/* Finds a variable whose name is close to a known one, and returns both names. */
bool hki_env_misspelt(char wrong[64], const char **right);

#endif
