/* SPDX-License-Identifier: Apache-2.0 */
#include "base/value.h"

#include <locale.h>
#include <stdlib.h>

#define LIMIT 1e18 /* of durations and rates, so that sums of them fit 64 bits */

/* ---- White space and names */

size_t hki_space_length(const char *text, size_t len)
{
    static const char *const wide[] = {"\xc2\xa0",     "\xe2\x80\x89", "\xe2\x80\x8b",
                                       "\xe2\x80\xaf", "\xe3\x80\x80", "\xef\xbb\xbf"};
    if (!len) return 0;
    if ((unsigned char)*text < 0x80) return *text == ' ' || (*text >= '\t' && *text <= '\r');
    for (size_t i = 0; i < HKI_COUNT(wide); i++) {
        const size_t n = strlen(wide[i]);
        if (n <= len && !strncmp(text, wide[i], n)) return n;
    }
    return 0;
}

const char *hki_trim(const char *text, size_t *len)
{
    size_t start = 0, end = 0;
    for (size_t at = 0; at < *len;) {
        const size_t space = hki_space_length(text + at, *len - at);
        if (!space && !end) start = at;
        at += space ? space : 1;
        if (!space) end = at;
    }
    *len = end - start;
    return text + start;
}

const char *hki_unquote(const char *text, size_t *len)
{
    text = hki_trim(text, len);
    if (*len < 2 || (*text != '"' && *text != '\'') || text[*len - 1] != *text) return text;
    *len -= 2;
    return hki_trim(text + 1, len);
}

char *hki_strip(char *text)
{
    size_t len = strlen(text);
    text += hki_trim(text, &len) - text;
    text[len] = 0;
    return text;
}

static const char *skip_space(const char *text)
{
    for (size_t n; (n = hki_space_length(text, SIZE_MAX));)
        text += n;
    return text;
}

static int normalize(char c) { return c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c == '-' ? '_' : c; }

/* Advances *text past `name` if it starts with it. */
static bool consume(const char **text, const char *name)
{
    const char *at = *text;
    for (; *name; name++) {
        if (normalize(*at) == normalize(*name))
            at++;
        else if (normalize(*name) != '_')
            return false;
    }
    *text = at;
    return true;
}

bool hki_name_is(const char *text, const char *name)
{
    text = skip_space(text);
    return consume(&text, name) && !*skip_space(text);
}

static bool is_any(const char *text, const char *const *names)
{
    for (; text && *names; names++)
        if (hki_name_is(text, *names)) return true;
    return false;
}

bool hki_is_on(const char *text)
{
    static const char *const words[] = {"on", "1", "true", "yes", "y", "enable", "enabled", NULL};
    return is_any(text, words);
}

bool hki_is_off(const char *text)
{
    static const char *const words[] = {"off",  "0",       "false",    "no", "n",
                                        "none", "disable", "disabled", NULL};
    return is_any(text, words);
}

/* ---- Numbers */

bool hki_parse_integer(const char *text, uint64_t low, uint64_t high, uint64_t *value)
{
    uint64_t v = 0;
    text = skip_space(text);
    const bool negative = *text == '-';
    text += negative || *text == '+';
    const size_t digits = strspn(text, "0123456789");
    for (size_t i = 0; i < digits; i++)
        if (__builtin_mul_overflow(v, 10, &v) || __builtin_add_overflow(v, text[i] - '0', &v))
            return false;
    if (!digits || *skip_space(text + digits) || (negative && v) || v < low || v > high)
        return false;
    *value = v;
    return true;
}

/* Advances *text past a number and the white space around it. */
static bool consume_real(const char **text, double *value)
{
    const char *start = skip_space(*text);
    char *end;
    locale_t c_locale = newlocale(LC_ALL_MASK, "C", NULL);
    if (!c_locale) return false;
    *value = strtod_l(start, &end, c_locale);
    freelocale(c_locale);
    *text = skip_space(end);
    return end != start;
}

bool hki_parse_real(const char *text, double *value)
{
    double v;
    if (!consume_real(&text, &v) || *text) return false;
    *value = v;
    return true;
}

/* ---- Units */

/* Advances *text past K, M, G or T, or Ki and so on, and returns its factor; 1 if there is none. */
static double consume_prefix(const char **text, double base)
{
    static const char *const prefixes[] = {"k", "m", "g", "t"};
    double factor = 1, binary = 1;
    for (size_t i = 0; i < HKI_COUNT(prefixes); i++) {
        factor *= base;
        binary *= 1024;
        if (consume(text, prefixes[i])) return consume(text, "i") ? binary : factor;
    }
    return 1;
}

bool hki_parse_size(const char *text, uint64_t *bytes)
{
    static const char *const units[] = {"", "b", "byte", "bytes", NULL};
    double v;
    if (hki_parse_integer(text, 0, UINT64_MAX, bytes)) return true; /* exact above 2^53 too */
    if (!consume_real(&text, &v) || !(v >= 0)) return false;
    const double factor = consume_prefix(&text, 1024);
    v *= factor;
    if (!is_any(text, units) || v >= 0x1p64 || (v > 0 && v < 1)) return false;
    if (factor == 1 && v != (double)(uint64_t)v) return false;
    *bytes = (uint64_t)v;
    return true;
}

bool hki_parse_range(const char *text, uint64_t *first, uint64_t *last)
{
    char head[64] = "";
    uint64_t from, to;
    text = skip_space(text);
    const size_t n = strcspn(text, "-:");
    if (!text[n] || n >= sizeof head) return false;
    memcpy(head, text, n);
    if (!hki_parse_size(head, &from) || !hki_parse_size(text + n + 1, &to) || from > to)
        return false;
    *first = from;
    *last = to;
    return true;
}

/* Advances *text past a unit of time and returns it in microseconds; 0 if there is none. */
static double consume_time_unit(const char **text)
{
    static const struct {
        double us;
        const char *names[8];
    } units[] = {
        {1e-3, {"ns", "nsec", "nanosecond", "nanoseconds"}},
        {1, {"us", "\xc2\xb5s", "\xce\xbcs", "usec", "usecs", "microsecond", "microseconds"}},
        {1e3, {"ms", "msec", "msecs", "millisecond", "milliseconds"}},
        {1e6, {"s", "sec", "secs", "second", "seconds"}},
        {60e6, {"m", "min", "mins", "minute", "minutes"}},
        {3600e6, {"h", "hr", "hrs", "hour", "hours"}},
        {86400e6, {"d", "day", "days"}},
    };
    for (size_t i = 0; i < HKI_COUNT(units); i++)
        for (const char *const *name = units[i].names; *name; name++) {
            const char *at = *text;
            if (!consume(&at, *name) || (normalize(*at) >= 'a' && normalize(*at) <= 'z')) continue;
            *text = skip_space(at);
            return units[i].us;
        }
    return 0;
}

bool hki_parse_duration(const char *text, double unit_us, double *us)
{
    double sum = 0, previous = LIMIT, v;
    do {
        if (!consume_real(&text, &v) || !(v >= 0)) return false;
        const double unit = !*text && previous == LIMIT ? unit_us : consume_time_unit(&text);
        if (unit == 0 || unit >= previous) return false;
        sum += v * unit;
        previous = unit;
    } while (*text);
    if (!(sum < LIMIT)) return false;
    *us = sum;
    return true;
}

/* Returns the bytes per second of a unit such as "Gbit/s", or 0. Letter case matters only in the
 * two spellings where it is the convention: "Gb" is bits and "GBps" is bytes. */
static double rate_unit(const char *text)
{
    static const char *const per_second[] = {"", "/s", "/sec", "ps", NULL};
    const bool capital = *text >= 'A' && *text <= 'Z';
    const double factor = consume_prefix(&text, 1000);
    const char *unit = text;
    bool bits = false;
    if (consume(&text, "bits") || consume(&text, "bit"))
        bits = true;
    else if (!consume(&text, "bytes") && !consume(&text, "byte") && consume(&text, "b"))
        bits = hki_name_is(text, "ps") ? strncmp(unit, "Bp", 2) != 0 : capital && *unit == 'b';
    if (!is_any(text, per_second) || (text == unit && hki_name_is(text, "ps"))) return 0;
    return bits ? factor / 8 : factor;
}

bool hki_parse_bandwidth(const char *text, double unit_bytes_per_s, double *bytes_per_s)
{
    double v;
    if (!consume_real(&text, &v) || !(v >= 0)) return false;
    const double unit = *text ? rate_unit(text) : unit_bytes_per_s;
    if (unit == 0 || !(v * unit < LIMIT)) return false;
    *bytes_per_s = v * unit;
    return true;
}

/* Rounds down, but not for the binary rounding error of a product such as 1.001 * 1e6. */
static uint64_t round_down(double v) { return (uint64_t)(v + 1e-3); }

bool hki_parse_time(const char *text, uint64_t *us)
{
    double v;
    if (!hki_parse_duration(text, 1e6, &v)) return false;
    *us = round_down(v);
    return true;
}

bool hki_parse_rate(const char *text, uint64_t *bytes_per_s)
{
    double v;
    if (!hki_parse_bandwidth(text, 1, &v) || v < 1) return false;
    *bytes_per_s = round_down(v);
    return true;
}
