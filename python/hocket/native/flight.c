/* SPDX-License-Identifier: Apache-2.0
 * What Python adds to the flight record of this process. */
#include "functions.h"

#include "base/wire.h"
#include "diag/job_log.h"
#include "monitor/evidence.h"
#include "os/os.h"

/* Returns hk_flight_counters.blocked_ns, as of its last update. */
static uint64_t flight_blocked_ns(hk_comm *comm)
{
    return __atomic_load_n(&comm->engine->recorder.record->header.now.blocked_ns, __ATOMIC_RELAXED);
}

/* Records the address of a framework's store, during a stage of hk_announce_startup. */
static void flight_store(const char *listens, const char *dials)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_recorder_note_bootstrap(&e->recorder, listens, dials, "");
    hki_monitor_unlock(e);
}

/* Adds the versions of a runtime or framework, unless the record has them. */
static void flight_versions(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hk_flight_log *log = &e->recorder.record->context.log;
    hki_writer out = {log->versions, sizeof log->versions, strlen(log->versions)};
    if (!strstr(log->versions, text)) hki_append(&out, ", %s", text);
    hki_monitor_unlock(e);
}

/* Records how many training steps the job has finished. */
static void flight_step(uint64_t step)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    e->recorder.record->history.step = step;
    hki_monitor_unlock(e);
}

/* Replaces the failure before the latest recovery in the job's history by an orderly leave. */
static void flight_leave(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_flight_record *r = e->recorder.record;
    hki_job_log_add(r, HK_FLIGHT_LEAVE, r->context.log.events.recoveries - 1, 0, "%s", text);
    hki_monitor_unlock(e);
}

/* Logs that the ranks exit for a restart, and copies the job's id and history to `saved`. Returns
 * their size, or 0 if there is no job or they do not fit. */
static size_t flight_stop(const char *text, void *saved, size_t capacity)
{
    hki_engine *e = capacity < sizeof(hk_flight_events) ? NULL : hki_monitor_lock();
    if (!e) return 0;
    const hk_flight_events *events = &e->recorder.record->context.log.events;
    hki_job_log_keep_id(e->recorder.record);
    hki_job_log_add(e->recorder.record, HK_FLIGHT_STOP, events->recoveries, 0, "%s", text);
    memcpy(saved, events, sizeof *events);
    hki_monitor_unlock(e);
    return sizeof *events;
}

/* Makes this job the continuation of one that has stopped. All its ranks must call it alike. Data
 * of another size is ignored. */
static void flight_resume(const char *text, const void *saved, size_t bytes)
{
    hki_engine *e = bytes != sizeof(hk_flight_events) ? NULL : hki_monitor_lock();
    if (!e) return;
    hk_flight_events *events = &e->recorder.record->context.log.events;
    const hk_flight_event start = events->at[0];
    const uint32_t ranks = events->most_ranks;
    memcpy(events, saved, bytes);
    events->most_ranks = hki_max(events->most_ranks, ranks);
    hki_job_log_add(e->recorder.record, HK_FLIGHT_RECOVERY, ++events->recoveries, 0, "%s, %s",
                    start.text, text);
    hki_monitor_unlock(e);
}

/* Records the message of an exception, which flight_exception or hk_fail gets only up to "...". */
static void flight_message(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hk_flight_history *h = &e->recorder.record->history;
    hki_put_text((uint8_t *)h->message, text, sizeof h->message);
    hki_monitor_unlock(e);
}

/* Records the exception because of which a communicator is about to be destroyed, and keeps the
 * record. Another call, or a new communicator, shows that the program has continued. */
static void flight_exception(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_recorder_exception(&e->recorder, text);
    hki_monitor_unlock(e);
}

#define FUNCTIONS(X)                                                                               \
    X(INT, flight_blocked_ns, P0)                                                                  \
    X(VOID, flight_store, P0, P1)                                                                  \
    X(VOID, flight_versions, P0)                                                                   \
    X(VOID, flight_step, N0)                                                                       \
    X(VOID, flight_leave, P0)                                                                      \
    X(INT, flight_stop, P0, P1, N2)                                                                \
    X(VOID, flight_resume, P0, P1, N2)                                                             \
    X(VOID, flight_message, P0)                                                                    \
    X(VOID, flight_exception, P0)
HKI_PY_TABLE(hki_py_flight_functions, FUNCTIONS);
