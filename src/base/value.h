/* SPDX-License-Identifier: Apache-2.0
 *
 * Parsers for values that users type in variables, flags, API strings and files;
 * docs/reference/environment.md gives the syntax. All of them ignore letter case and surrounding
 * white space, do not depend on the locale, and keep no pointer. A parser that returns false leaves
 * its output unchanged. */
#ifndef HKI_VALUE_H
#define HKI_VALUE_H

#include "base/base.h"

/* Returns the length of the white space character that starts text[0..len), or 0. The UTF-8
 * no-break spaces, zero-width space and byte order mark count as white space. */
size_t hki_space_length(const char *text, size_t len);
/* Returns the start of text[0..*len) without surrounding white space, and updates *len. */
const char *hki_trim(const char *text, size_t *len);
/* Also removes surrounding quotes, which Docker's --env-file keeps in a variable's value. */
const char *hki_unquote(const char *text, size_t *len);
/* Trims a string in place and returns its new start. */
char *hki_strip(char *text);

/* Returns whether `text` spells `name`. A '_' or '-' of the name may be either, or be left out. */
HKI_EXPORT bool hki_name_is(const char *text, const char *name);
/* Return whether `text`, which may be NULL, is one of on, true, yes, y, 1, enable(d), or one of
 * off, false, no, n, 0, none, disable(d). */
HKI_EXPORT bool hki_is_on(const char *text);
HKI_EXPORT bool hki_is_off(const char *text);

/* Parses a whole decimal number in [low, high]. */
bool hki_parse_integer(const char *text, uint64_t low, uint64_t high, uint64_t *value);
/* Parses a floating-point number, as strtod does in the C locale. */
bool hki_parse_real(const char *text, double *value);
/* Parses "4096", "64K", "1.5M", "16 MiB". Prefixes are powers of 1024. */
HKI_EXPORT bool hki_parse_size(const char *text, uint64_t *bytes);
/* Parses "FIRST-LAST", two sizes in ascending order. */
bool hki_parse_range(const char *text, uint64_t *first, uint64_t *last);
/* Parses "300ms", "10 s", "1h30m". A number without a unit is multiplied by unit_us. */
bool hki_parse_duration(const char *text, double unit_us, double *us);
/* Parses "1gbit", "100 Mbps", "125M", "12 MB/s". Prefixes are powers of 1000, except Ki, Mi and so
 * on. A number without a unit is multiplied by unit_bytes_per_s. */
bool hki_parse_bandwidth(const char *text, double unit_bytes_per_s, double *bytes_per_s);
/* Parse the same into integers. The default units are seconds and bytes/s; a rate is at least 1. */
HKI_EXPORT bool hki_parse_time(const char *text, uint64_t *us);
bool hki_parse_rate(const char *text, uint64_t *bytes_per_s);

#endif
