/* SPDX-License-Identifier: Apache-2.0
 * Reads the flight records of a folder, and lets bindings add to that of this process. */
#include "base/wire.h"
#include "comm/comm.h"
#include "diag/job_log.h"
#include "diag/tag_names.h"
#include "inspect/peer_records.h"
#include "inspect/tool_monitor.h"
#include "os/os.h"

#include <hocket/unstable/flight.h>

#define MAX_RECORD_BYTES (1 << 20)

typedef struct record_scan {
    hki_flight_file_fn *visit;
    void *arg;
    bool only_own;
    void *buffer;
} record_scan;

static void find_state(hk_flight *f, bool in_use)
{
    const hk_flight_header *h = &f->header;
    f->same_pids = h->pid_namespace == hki_recorder_pid_namespace();
    f->same_machine = h->machine == hki_machine_key();
    f->outlives_job = in_use && h->exited >= HK_FLIGHT_CLOSED;
    if (!in_use || f->outlives_job) {
        f->state = h->exited ? HK_FLIGHT_EXITED : HK_FLIGHT_DEAD;
        return;
    }
    f->state = f->same_pids && hki_process_stopped(h->pid) ? HK_FLIGHT_STOPPED : HK_FLIGHT_RUNNING;
    const uint64_t now_ns = f->same_pids ? hki_now_ns()
                                         : h->created_ns + (hki_unix_ns() - h->created_unix_ns);
    f->now_ns = hki_max(f->now_ns, now_ns);
    clockid_t clock;
    if (f->same_pids && !clock_getcpuclockid(h->pid, &clock))
        f->header.cpu_ns = hki_clock_ns(clock);
}

/* The lock is tested first: a process that has ended by then has made its last update. */
static void read_record(const hki_record_file *file, void *arg)
{
    const record_scan *scan = arg;
    if (scan->only_own && !file->own) return;
    char error[HK_TOOL_TEXT] = "";
    if (file->bytes > MAX_RECORD_BYTES)
        return scan->visit(file->path, NULL, "it is larger than a flight record's limit of 1 MiB",
                           scan->arg);
    const bool in_use = hki_record_file_in_use(file->path);
    if (in_use && strstr(file->path, HKI_FLIGHT_COPY)) return; /* a link to a live record */
    const ssize_t n = hki_file_read(file->path, scan->buffer, sizeof(hki_flight_record),
                                    &(hki_file_facts){0});
    if (n == -ENOENT) return; /* its process has just ended */
    if (n < 0) snprintf(error, sizeof error, "%s", strerror((int)-n));
    hk_flight *f = n < 0 ? NULL : hki_flight_parse(scan->buffer, (size_t)n, error);
    if (f) find_state(f, in_use);
    const bool being_created = !f && n >= 0 && in_use && (!n || !*(const char *)scan->buffer);
    if (!being_created) scan->visit(file->path, f, error, scan->arg);
}

int hki_flight_scan(const char *folder, const char *suffix, hki_flight_file_fn *visit, void *arg)
{
    char pattern[32];
    snprintf(pattern, sizeof pattern, "%s*%s", folder ? "" : "hocket-", suffix);
    record_scan scan = {visit, arg, !folder, hki_alloc(sizeof(hki_flight_record))};
    if (!scan.buffer) return -ENOMEM;
    int error = 0;
    if (folder) error = hki_record_file_list(folder, pattern, read_record, &scan);
    for (size_t i = 0; !folder && hki_flight_folder(i); i++)
        hki_record_file_list(hki_flight_folder(i), pattern, read_record, &scan);
    hki_free(scan.buffer);
    return error;
}

HK_API void hk_tool_flight_exiting(void) { hki_flight_files_defer(); }

HK_API void hk_tool_flight_exit(int code) { hki_flight_files_exit((uint8_t)code); }

HK_API uint64_t hk_tool_flight_blocked_ns(hk_comm *comm)
{
    return __atomic_load_n(&comm->engine->recorder.record->header.now.blocked_ns, __ATOMIC_RELAXED);
}

HK_API void hk_tool_name_tag(hk_comm *comm, int tag, const char *name)
{
    hki_tag_name_set(&comm->engine->recorder, tag, name);
}

HK_API void hk_tool_flight_store(const char *listens, const char *dials)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_recorder_note_bootstrap(&e->recorder, listens, dials, "");
    hki_monitor_unlock(e);
}

HK_API void hk_tool_flight_versions(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hk_flight_log *log = &e->recorder.record->context.log;
    hki_writer out = {log->versions, sizeof log->versions, strlen(log->versions)};
    if (!strstr(log->versions, text)) hki_append(&out, ", %s", text);
    hki_monitor_unlock(e);
}

HK_API void hk_tool_flight_step(uint64_t step)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    e->recorder.record->history.step = step;
    hki_monitor_unlock(e);
}

HK_API void hk_tool_flight_leave(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_flight_record *r = e->recorder.record;
    hki_job_log_add(r, HK_FLIGHT_LEAVE, r->context.log.events.recoveries - 1, 0, "%s", text);
    hki_monitor_unlock(e);
}

HK_API size_t hk_tool_flight_stop(const char *text, void *saved, size_t capacity)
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

HK_API void hk_tool_flight_resume(const char *text, const void *saved, size_t bytes)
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

HK_API void hk_tool_flight_message(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hk_flight_history *h = &e->recorder.record->history;
    hki_put_text((uint8_t *)h->message, text, sizeof h->message);
    hki_monitor_unlock(e);
}

HK_API void hk_tool_flight_exception(const char *text)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_recorder_exception(&e->recorder, text);
    hki_monitor_unlock(e);
}
