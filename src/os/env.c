/* SPDX-License-Identifier: Apache-2.0
 * Reads and parses the environment variables of the settings table. */
#include "os/env.h"

#include <stdatomic.h>
#include <stdlib.h>
#include <unistd.h>

typedef struct interned_value {
    struct interned_value *next;
    char text[];
} interned_value;

/* Returns a copy of text[0..len) that lives as long as the process; NULL without memory. */
static const char *intern(const char *text, size_t len)
{
    static interned_value *_Atomic values;
    for (const interned_value *v = atomic_load(&values); v; v = v->next)
        if (!strncmp(v->text, text, len) && !v->text[len]) return v->text;
    interned_value *v = hki_alloc(sizeof *v + len + 1);
    if (!v) return NULL;
    memcpy(v->text, text, len);
    while (!atomic_compare_exchange_weak(&values, &v->next, v))
        continue;
    return v->text;
}

static const hki_setting *row_of(const char *name)
{
    const hki_setting *s = hki_setting_find(name);
    HKI_ASSERT(s);
    return s;
}

static _Thread_local const char *const *thread_values;

void hki_env_override(const char *const *pairs) { thread_values = pairs; }

const char *hki_env(const char *name)
{
    for (const char *const *pair = thread_values; pair && *pair; pair += 2)
        if (!strcmp(pair[0], name)) return pair[1];
    const bool path = row_of(name)->type == HKI_SETTING_PATH;
    const char *raw = getenv(name);
    if (!raw) return NULL;
    size_t len = strlen(raw);
    const char *text = hki_unquote(raw, &len);
    if (!len) return NULL;
    if (!raw[len] || (path && !access(raw, F_OK))) return raw;
    text = intern(text, len);
    return text ? text : raw;
}

const char *hki_env_text(const char *name, const char *given)
{
    const char *text = given ? given : hki_env(name);
    return text ? text : row_of(name)->default_value;
}

const char *hki_env_path(const char *name)
{
    const char *text = hki_env(name);
    if (!text || hki_is_off(text)) return NULL;
    const bool on = hki_is_on(text) || hki_name_is(text, "auto") || hki_name_is(text, "default");
    return on && hki_is_on(row_of(name)->default_value) && access(text, F_OK) ? NULL : text;
}

/* Replaces a generic word by the value that it stands for in this row. */
static const char *resolve(const hki_setting *s, const char *text)
{
    /* A timeout of 0 could mean "at once" as well as "never". */
    if (s->type == HKI_SETTING_DURATION && hki_name_is(text, "0")) return text;
    if (s->off && hki_is_off(text)) return s->off;
    if (s->on && hki_is_on(text)) return s->on;
    if (s->default_value && hki_name_is(text, "default")) return s->default_value;
    return text;
}

bool hki_setting_parse(const hki_setting *s, const char *text, uint64_t *value)
{
    text = resolve(s, text);
    *value = 0;
    switch (s->type) {
    case HKI_SETTING_CHOICE:
        while (s->choices[*value] && !hki_name_is(text, s->choices[*value]))
            ++*value;
        return s->choices[*value] != NULL;
    case HKI_SETTING_SWITCH:
        *value = hki_is_on(text);
        return *value || hki_is_off(text);
    case HKI_SETTING_INTEGER:
        return (hki_name_is(text, "auto") && s->default_value &&
                !strcmp(s->default_value, "auto")) ||
               hki_parse_integer(text, s->low, s->high, value);
    case HKI_SETTING_SIZE:
        return hki_name_is(text, "auto") ||
               (hki_parse_size(text, value) && *value >= s->low && *value <= s->high);
    case HKI_SETTING_DURATION:
        return hki_name_is(text, "off") || (hki_parse_time(text, value) && *value >= s->low);
    case HKI_SETTING_RATE:
        return hki_name_is(text, "off") || hki_parse_rate(text, value);
    default:
        return false;
    }
}

bool hki_env_value(const char *name, const char *given, uint64_t *value, char error[160])
{
    const hki_setting *s = row_of(name);
    const char *text = hki_env_text(name, given);
    if (text && hki_setting_parse(s, text, value)) return true;
    const char *verdict = s->type == HKI_SETTING_DURATION ? "is not a time: write"
                          : s->type == HKI_SETTING_RATE   ? "is not a rate: write"
                                                          : "must be";
    return hki_reject(error, 160, "%s='%.40s' %s %s", given && s->field ? s->field : name,
                      text ? text : "", verdict, hki_setting_values(s));
}

/* How many letters differ between what two names have in common at their start and at their end. */
static size_t difference(const char *a, size_t an, const char *b, size_t bn)
{
    const size_t least = hki_min(an, bn);
    size_t start = 0, end = 0;
    while (start < least && a[start] == b[start])
        start++;
    while (end < least - start && a[an - 1 - end] == b[bn - 1 - end])
        end++;
    return hki_max(an, bn) - start - end;
}

bool hki_env_misspelt(char wrong[64], const char **right)
{
    for (char **v = environ; v && *v; v++) {
        const size_t n = strcspn(*v, "=");
        size_t least = 3; /* two letters exchanged, or one letter wrong, missing or too much */
        if (strncmp(*v, "HOCKET_", 7) != 0 || n >= 64) continue;
        for (size_t i = 0; hki_setting_at(i); i++) {
            const char *known = hki_setting_at(i)->name;
            const size_t d = difference(*v, n, known, strlen(known));
            if (d >= least) continue;
            least = d;
            *right = known;
        }
        if (least == 0 || least == 3) continue;
        memcpy(wrong, *v, n);
        wrong[n] = 0;
        return true;
    }
    return false;
}
