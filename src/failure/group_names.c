/* SPDX-License-Identifier: Apache-2.0
 * Adds the name from hki_name_group to a group's messages. */
#include "failure/failure.h"

#include "diag/log.h"

#include <stdarg.h>

void hki_append_group(const hki_routes *routes, char text[HKI_TEXT])
{
    if (routes->job_ranks)
        hki_append(&(hki_writer){text, HKI_TEXT, strlen(text)},
                   " (in %s%s, where this process is rank %u)",
                   *routes->group_name ? "group " : "a subgroup", routes->group_name,
                   routes->shape.rank);
}

void hki_failure_warn(const hki_routes *routes, const char *format, ...)
{
    char text[HKI_TEXT];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    hki_append_group(routes, text);
    HKI_LOG(WARN, COLL, hki_routes_job_rank(routes, routes->shape.rank), "%s", text);
}
