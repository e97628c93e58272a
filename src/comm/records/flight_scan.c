/* SPDX-License-Identifier: Apache-2.0
 * Reads the flight records of a folder. */
#include "comm/records/peer_records.h"
#include "diag/recorder.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>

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
