/* SPDX-License-Identifier: Apache-2.0
 * The table of all settings. Parsing, defaults, `hocket info env` and docs/reference/environment.md
 * follow it; run `make docs` after a change. Rows and returned strings are static. */
#ifndef HKI_SETTINGS_TABLE_H
#define HKI_SETTINGS_TABLE_H

#include "base/base.h"

typedef enum hki_setting_type {
    HKI_SETTING_TEXT, /* parsed by the module that uses it */
    HKI_SETTING_PATH,
    HKI_SETTING_CHOICE,
    HKI_SETTING_SWITCH,
    HKI_SETTING_INTEGER,
    HKI_SETTING_SIZE,
    HKI_SETTING_DURATION,
    HKI_SETTING_RATE
} hki_setting_type;

typedef struct hki_setting {
    const char *name;
    hki_setting_type type;
    bool must_agree;            /* all ranks need the same value */
    const char *default_value;  /* as a user would type it; NULL: none */
    uint64_t low, high;         /* durations and rates have no upper limit */
    const char *const *choices; /* NULL-terminated */
    const char *on, *off;       /* the values that on-words and off-words stand for; NULL: none */
    const char *syntax;         /* describes the values of a text or path */
    const char *field;          /* of hk_config that overrides the variable */
    const char *help;
} hki_setting;

/* Return NULL if there is no such row. */
const hki_setting *hki_setting_at(size_t i);
HKI_EXPORT const hki_setting *hki_setting_find(const char *name);
/* Describes the accepted values: "a number from 2 to 64". */
const char *hki_setting_values(const hki_setting *);

#endif
