/* SPDX-License-Identifier: Apache-2.0
 * Puts the job's ranks into the messages of a group that hk_tool_name_group has named. */
#include "failure/failure.h"

#include "diag/log.h"

#include <stdarg.h>
#include <stdlib.h>

/* Returns the length of `word` if the text starts with it and a digit, and else 0. */
static size_t precedes_number(const char *text, const char *word)
{
    const size_t n = strlen(word);
    return !strncasecmp(text, word, n) && text[n] >= '0' && text[n] <= '9' ? n : 0;
}

/* Translates "3", or if `is_list` "0-4, 6". Returns the text after it. */
static const char *translate(const hki_routes *routes, const char *at, bool is_list,
                             hki_writer *out)
{
    hki_rank_set set = {0};
    char *end;
    do {
        const unsigned long first = strtoul(at, &end, 10);
        const unsigned long last = precedes_number(end, "-") ? strtoul(end + 1, &end, 10) : first;
        for (unsigned long r = first; r <= last && r < routes->shape.ranks; r++)
            hki_rank_set_add(&set, hki_routes_job_rank(routes, (uint32_t)r));
        at = end + precedes_number(end, ", ");
    } while (is_list && at != end);
    hki_rank_set_text(&set, out);
    return end;
}

void hki_use_job_ranks(const hki_routes *routes, char text[HKI_TEXT])
{
    if (!routes->job_ranks) return;
    char original[HKI_TEXT];
    snprintf(original, sizeof original, "%s", text);
    hki_writer out = {text, HKI_TEXT, 0};
    const char *at = original, *quote = strstr(original, " ended with ");
    while (*at && at != quote) {
        const size_t list = precedes_number(at, "ranks ");
        const size_t n = list + precedes_number(at, "rank ") + precedes_number(at, "root ");
        hki_append(&out, "%.*s", n ? (int)n : 1, at);
        at = n ? translate(routes, at + n, list, &out) : at + 1;
    }
    hki_append(&out, "%s (in group %s, where this process is rank %u)", at, routes->group_name,
               routes->shape.rank);
}

void hki_failure_warn(const hki_routes *routes, const char *format, ...)
{
    char text[HKI_TEXT];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    hki_use_job_ranks(routes, text);
    HKI_LOG(WARN, COLL, hki_routes_job_rank(routes, routes->shape.rank), "%s", text);
}
