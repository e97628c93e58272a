/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/job_log.h"

#include "base/wire.h"
#include "os/os.h"
#include "os/settings_table.h"

#include <stdarg.h>
#include <stdlib.h>
#include <sys/utsname.h>

void hki_job_log_open(hk_flight_log *log)
{
    struct utsname system = {0};
    uname(&system);
    snprintf(log->versions, sizeof log->versions, "hocket %d.%d.%d, Linux %.40s %.10s",
             HK_VERSION_MAJOR, HK_VERSION_MINOR, HK_VERSION_PATCH, system.release, system.machine);
    hki_writer out = {log->settings, sizeof log->settings, 0};
    const char *threads = getenv("OMP_NUM_THREADS");
    if (threads) hki_append(&out, "OMP_NUM_THREADS=%s", threads);
    /* Users send the log to others. Variables without a default tell which rank or job this is,
     * and a path might be a secret that was put into the wrong variable. */
    for (size_t i = 0; hki_setting_at(i); i++) {
        const hki_setting *s = hki_setting_at(i);
        const char *value = s->default_value ? hki_env(s->name) : NULL;
        if (value && s->type == HKI_SETTING_PATH && hki_env_path(s->name)) value = "(a path)";
        if (value) hki_append(&out, "%s%s=%s", *log->settings ? " " : "", s->name, value);
    }
}

static hk_flight_event *first_of(const hk_flight_log *log, hk_flight_event_kind kind)
{
    for (const hk_flight_event *e = log->events.at; e < log->events.at + HK_FLIGHT_EVENTS; e++)
        if (e->kind == kind) return (hk_flight_event *)e;
    return NULL;
}

bool hki_job_log_has(const hk_flight_log *log, hk_flight_event_kind kind)
{
    return first_of(log, kind);
}

void hki_job_log_add(hki_flight_record *r, hk_flight_event_kind kind, uint32_t key, uint64_t age_ns,
                     const char *format, ...)
{
    hk_flight_log *log = &r->context.log;
    hk_flight_event *e = log->events.at, *end = e + HK_FLIGHT_EVENTS;
    while (e < end && e->kind && !hki_job_log_is_event(e, kind, key))
        e++;
    if (e == end) {
        hk_flight_event *dropped = first_of(log, HK_FLIGHT_STALL) ?: log->events.at + 1;
        memmove(dropped, dropped + 1, (size_t)(--e - dropped) * sizeof *e);
        e->kind = 0;
    }
    if (!e->kind) *e = (hk_flight_event){hki_unix_ns() - age_ns, kind, key, ""};
    e->kind = kind;
    char text[sizeof e->text];
    va_list args;
    va_start(args, format);
    const bool is_cut = vsnprintf(text, sizeof text, format, args) >= (int)sizeof text;
    va_end(args);
    if (is_cut) memcpy(text + hki_utf8_prefix(text, sizeof text - 4), "...", 4);
    hki_put_text((uint8_t *)e->text, text, sizeof e->text);
}
