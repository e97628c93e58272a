/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/recorder.h"

#include "base/wire.h"
#include "diag/history.h"
#include "diag/job_log.h"
#include "os/os.h"
#include "os/process.h"
#include "os/thread.h"
#include "plan/call.h"

#include <inttypes.h>
#include <signal.h>
#include <unistd.h>

#define MAX_STRIDE 1021  /* prime, so that the samples do not lock onto a loop of the program */
#define SAMPLE_NS 200000 /* between two samples, from which the stride grows no further */
#define CLOSE_NS 50000   /* calls that follow each other more closely are sampled */

_Static_assert(sizeof(hk_flight_header) == 4096 && sizeof(hk_flight_comm) == 320 &&
                   sizeof(hk_flight_call) == 64 && sizeof(hk_flight_log) <= 3840,
               "a new layout needs a new HK_FLIGHT_VERSION");
_Static_assert(sizeof(hki_flight_record) <= 256 << 10, "the documented limit");
_Static_assert(HKI_OPS <= HK_FLIGHT_OPS, "room for the names");

static const char *base_name(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash ? slash + 1 : path;
}

/* Names the program and, for Python, its script. Other arguments may hold secrets. */
static void program_name(int pid, char *out, size_t capacity)
{
    static const char worker[] = "--multiprocessing-fork"; /* its parent has the script */
    char line[1024] = "", path[32] = "/proc/self/cmdline";
    if (pid) snprintf(path, sizeof path, "/proc/%d/cmdline", pid);
    const ssize_t n = hki_file_read(path, line, sizeof line - 1, &(hki_file_facts){0});
    if (!pid && getppid() && memmem(line, sizeof line, worker, sizeof worker))
        return program_name(getppid(), out, capacity);
    const char *program = base_name(line), *script = line + strlen(line) + 1;
    while (script < line + n && *script == '-' && strcmp(script, "-c") != 0)
        script += strlen(script) + 1;
    char name[256];
    if (strncmp(program, "python", 6) == 0 && script < line + n)
        snprintf(name, sizeof name, "%.100s %.100s", program, base_name(script));
    else
        snprintf(name, sizeof name, "%.200s", program);
    hki_put_text((uint8_t *)out, name, capacity);
}

uint64_t hki_recorder_pid_namespace(void)
{
    char boot[64] = "";
    hki_file_scan("/proc/sys/kernel/random/boot_id", "%63s", boot);
    return hki_hash_bytes(hki_pid_namespace(), boot, strlen(boot));
}

static void write_header(hk_flight_header *h, uint64_t token)
{
    h->version = HK_FLIGHT_VERSION;
    h->ring = HK_FLIGHT_RING;
    h->token = token;
    h->missing_rank = HK_STATUS_NO_RANK;
    for (uint32_t op = 0; op < HKI_OPS; op++)
        snprintf(h->ops[op], sizeof h->ops[op], "%s", hki_op_name((hki_op)op));
    h->comms = HK_FLIGHT_COMMS;
    h->created_ns = h->now.at_ns = hki_now_ns();
    h->created_unix_ns = hki_unix_ns();
    h->checkpoints[0] = h->checkpoints[1] = h->now;
    h->checkpoint_cpu_ns[0] = h->checkpoint_cpu_ns[1] = hki_clock_ns(CLOCK_PROCESS_CPUTIME_ID);
    if (token) {
        h->machine = hki_machine_key();
        h->pid_namespace = hki_recorder_pid_namespace();
        h->pid = (int32_t)getpid();
        h->process_group = (int32_t)getpgrp();
        hki_hostname(h->host);
        program_name(0, h->program, sizeof h->program);
        const char *name = hki_env("HOCKET_JOB"), *generated = hki_env("HOCKET_LAUNCH");
        if (name && generated && strstr(name, generated) == name) name += strlen(generated);
        if (name) hki_put_text((uint8_t *)h->name, name, sizeof h->name);
    }
    __atomic_signal_fence(__ATOMIC_RELEASE);
    memcpy(h->magic, HK_FLIGHT_MAGIC, sizeof h->magic);
}

/* At exit this runs without the engine's lock. */
static bool finalize(void *at, int exit_code)
{
    hki_flight_record *record = at;
    HKI_STATUS_SET(&record->header, exited, 1);
    if (!record->history.exit_ns) record->history.exit_ns = hki_now_ns();
    if (exit_code) HKI_STATUS_SET(&record->header, end, -1 - exit_code);
    bool keep = exit_code || __atomic_load_n(&record->header.failure.status, __ATOMIC_RELAXED);
    const hk_flight_header *h = &record->header;
    keep |= __atomic_load_n(&h->no_quorum, __ATOMIC_RELAXED) != HK_FLIGHT_HAS_QUORUM;
    const uint64_t calls = __atomic_load_n(&h->now.calls, __ATOMIC_RELAXED);
    keep |= *h->exception && calls - h->exception_calls <= 1; /* the barrier of its destruction */
    keep |= hki_history_is_interrupted(record);
    for (size_t i = 0; i < HK_FLIGHT_RING; i++)
        keep |= __atomic_load_n(&record->ring[i].status, __ATOMIC_RELAXED) == HK_FLIGHT_PENDING;
    return keep;
}

static void set_issuer(hki_recorder *r)
{
    r->issuer = pthread_self();
    r->issuer_clock = hki_thread_clock();
    if (r->record->header.waiting) r->issuer_cpu_ns = hki_clock_ns(r->issuer_clock);
}

bool hki_recorder_open(hki_recorder *r, uint64_t token)
{
    char name[32];
    snprintf(name, sizeof name, "%016" PRIx64 HKI_FLIGHT_RECORD, token);
    *r = (hki_recorder){.countdown = 1, .stride = 1, .fd = -1, .live.due_ns = UINT64_MAX};
    bool no_memory = false;
    if (token) r->file = hki_flight_file_create(name, sizeof *r->record, finalize, &no_memory);
    if (no_memory) return false;
    if (r->file) r->fd = r->file->reader;
    if (token)
        r->record = r->file ? r->file->at : hki_record_file_create(NULL, sizeof *r->record, &r->fd);
    if (!r->record) r->record = hki_map_private(sizeof *r->record);
    if (!r->record) return false;
    r->next = r->record->ring;
    write_header(&r->record->header, token);
    if (token) hki_job_log_open(&r->record->context.log);
    if (token) r->record->history.parent_pid = getppid();
    r->record->history.is_spawned = token && hki_parent_death_signal() == SIGINT;
    set_issuer(r);
    return true;
}

void hki_recorder_close(hki_recorder *r)
{
    if (r->live.is_on) hki_live_trace_end(&r->live);
    hki_flight_file_close(r->live.file);
    if (r->record) hki_close(r->fd);
    if (r->record && r->file) hki_recorder_update(r, hki_now_ns());
    if (r->file)
        hki_flight_file_close(r->file);
    else if (r->record)
        hki_unmap(r->record, sizeof *r->record);
    *r = (hki_recorder){0};
}

void hki_recorder_exiting(hki_recorder *r) { HKI_STATUS_SET(&r->record->header, exited, 1); }

void hki_recorder_exception(hki_recorder *r, const char *text)
{
    hk_flight_header *h = &r->record->header;
    const uint64_t calls = h->now.calls - h->exception_calls;
    /* What ends a barrier in `finally` must not replace the exception that led there. */
    if (*h->exception && calls == 1 && hki_history_is_interrupted(r->record)) return;
    if (*h->exception && h->failure.status && h->failure.calls - h->exception_calls == 1) return;
    if (calls > 1 || strcmp(h->exception, text) != 0) {
        h->exception_ns = hki_now_ns();
        h->raised_first = !h->failure.status;
    }
    hki_put_text((uint8_t *)h->exception, text, sizeof h->exception);
    h->exception_calls = h->now.calls;
}

void hki_recorder_peer_exit(hki_recorder *r, hk_flight_exit seen)
{
    hk_flight_header *h = &r->record->header;
    const bool is_consequence = (h->first_exit.token &&
                                 h->now.calls <= r->first_exit_calls + HK_FLIGHT_FEW_CALLS) ||
                                (h->failure.status && h->failure.culprit.token != seen.token &&
                                 h->now.calls <= h->failure.calls + HK_FLIGHT_FEW_CALLS);
    if (is_consequence && h->first_exit.token != seen.token) return;
    if (h->first_exit.token != seen.token) r->record->history.first_exit_ns = hki_now_ns();
    h->first_exit = seen.end == -1 ? (hk_flight_exit){0} : seen;
    r->first_exit_calls = h->now.calls;
}

hk_flight_comm *hki_recorder_add_comm(hki_recorder *r, uint64_t uid, uint32_t rank, uint32_t ranks)
{
    hk_flight_header *h = &r->record->header;
    r->has_job_rank &= ranks <= h->ranks;
    const bool is_first = r->has_job_rank ? h->job == h->startup_key
                                          : !r->record->comms[0].status.version;
    if (ranks > h->ranks || (ranks == h->ranks && is_first)) {
        h->job = uid;
        if (!r->has_job_rank) h->rank = rank;
        h->ranks = ranks;
    }
    return hki_recorder_add_entry(r, uid, rank, ranks);
}

/* Takes an unused entry, or else the one that was closed first. */
hk_flight_comm *hki_recorder_add_entry(hki_recorder *r, uint64_t uid, uint32_t rank, uint32_t ranks)
{
    hk_flight_header *h = &r->record->header;
    *h->exception = 0;
    hk_flight_comm *found = NULL;
    for (hk_flight_comm *c = r->record->comms; c < r->record->comms + HK_FLIGHT_COMMS; c++) {
        if (!c->status.open && (!found || c->status.order < found->status.order)) found = c;
        if (!c->status.version) break;
    }
    if (!found) {
        h->omitted_comms++;
        return NULL;
    }
    *found = (hk_flight_comm){.status = {.version = HK_STATUS_VERSION,
                                         .open = 1,
                                         .uid = uid,
                                         .rank = rank,
                                         .ranks = ranks}};
    return found;
}

void hki_recorder_remove_comm(hki_recorder *r, hk_flight_comm *comm)
{
    comm->status.open = 0;
    comm->status.order = ++r->closed_comms;
}

void hki_recorder_replace_job(hki_recorder *r, const hk_flight_comm *comm)
{
    hk_flight_header *h = &r->record->header;
    h->job = comm->status.uid;
    h->rank = comm->status.rank;
    h->ranks = comm->status.ranks;
    h->replaced = 1;
    r->has_job_rank = false;
    for (hk_flight_comm *c = r->record->comms; c < r->record->comms + HK_FLIGHT_COMMS; c++)
        if (c != comm && c->failed) c->status.state = HK_STATUS_IDLE; /* that wait is over */
}

void hki_recorder_no_quorum(hki_recorder *r, hk_flight_no_quorum why, uint32_t reached, uint32_t of)
{
    hk_flight_header *h = &r->record->header;
    h->quorum_reached = reached;
    h->quorum_of = of;
    __atomic_store_n(&h->no_quorum, why, __ATOMIC_RELEASE);
}

void hki_recorder_begin_bootstrap(hki_recorder *r, uint64_t name, uint32_t rank, uint32_t ranks)
{
    hk_flight_header *h = &r->record->header;
    if (!r->record->comms[0].status.version) {
        h->job = r->record->context.log.bootstrap_key = name;
        h->rank = rank;
        h->ranks = ranks;
    }
    h->missing_rank = HK_STATUS_NO_RANK;
    h->bootstrap_ranks = ranks;
    h->bootstrap_ns = hki_now_ns();
    hki_recorder_note_bootstrap(r, "", "", "");
}

static void drop_last_sentence(char *text)
{
    char *last = NULL;
    for (char *at = text; (at = strstr(at, ". ")); at++)
        last = at;
    if (last) *last = 0;
}

void hki_recorder_note_bootstrap(hki_recorder *r, const char *listens, const char *dials,
                                 const char *error)
{
    hk_flight_bootstrap *b = &r->record->history.bootstrap;
    if (listens) hki_put_text((uint8_t *)b->listens, listens, sizeof b->listens);
    if (dials) hki_put_text((uint8_t *)b->dials, dials, sizeof b->dials);
    if (error) hki_put_text((uint8_t *)b->error, error, sizeof b->error);
    if (error && strlen(error) >= sizeof b->error) drop_last_sentence(b->error);
    hki_recorder_update(r, hki_now_ns());
}

void hki_recorder_end_bootstrap(hki_recorder *r, bool succeeded, uint32_t link_mb_per_s)
{
    hk_flight_header *h = &r->record->header;
    const bool is_new = h->bootstrap_ns;
    h->bootstrap_ns = 0;
    if (succeeded) hki_recorder_note_bootstrap(r, "", "", "");
    if (link_mb_per_s) h->link_mb_per_s = link_mb_per_s;
    /* A program that has destroyed all broken communicators and made a new one has recovered. */
    for (size_t i = 0; i < HK_FLIGHT_COMMS; i++)
        succeeded &= !(r->record->comms[i].failed && r->record->comms[i].status.open);
    if (succeeded && is_new && h->failure.status)
        hki_job_log_add(r->record, HK_FLIGHT_RECOVERY, ++r->record->context.log.events.recoveries,
                        0, "a new communicator of %u ranks", h->bootstrap_ranks);
    if (succeeded) HKI_STATUS_SET(&h->failure, status, HK_OK);
}

uint32_t hki_recorder_sample(hki_recorder *r, uint64_t now_ns)
{
    if (!hki_recorder_is_issuer(r)) set_issuer(r);
    if (r->countdown) { /* a large call stands for itself */
        r->countdown++;
        return 1;
    }
    const uint32_t weight = r->stride;
    const uint64_t elapsed_ns = now_ns - r->sampled_ns;
    if (elapsed_ns >= (uint64_t)weight * CLOSE_NS)
        r->stride = 1;
    else if (elapsed_ns < SAMPLE_NS)
        r->stride = hki_min(2 * weight + 1, MAX_STRIDE);
    r->countdown = r->stride;
    r->sampled_ns = now_ns;
    return weight;
}

void hki_recorder_update(hki_recorder *r, uint64_t now_ns)
{
    hk_flight_header *h = &r->record->header;
    if (now_ns <= h->now.at_ns) return;
    if (h->waiting) {
        uint64_t ns = now_ns - h->now.at_ns;
        r->long_waits_ns += ns;
        if (!r->issuer_waits) {
            const uint64_t cpu_ns = hki_clock_ns(r->issuer_clock);
            if (cpu_ns > r->issuer_cpu_ns) ns -= hki_min(ns, cpu_ns - r->issuer_cpu_ns);
            r->issuer_cpu_ns = cpu_ns;
        }
        h->now.blocked_ns += ns;
    }
    h->now.at_ns = now_ns;
    h->now.updated_calls = h->now.calls;
    if (now_ns - h->checkpoints[0].at_ns < HK_FLIGHT_WINDOW_NS) return;
    h->checkpoints[1] = h->checkpoints[0];
    h->checkpoints[0] = h->now;
    h->checkpoint_saved_bytes[1] = h->checkpoint_saved_bytes[0];
    h->checkpoint_saved_bytes[0] = h->saved_bytes;
    h->checkpoint_cpu_ns[1] = h->checkpoint_cpu_ns[0];
    h->checkpoint_cpu_ns[0] = hki_clock_ns(CLOCK_PROCESS_CPUTIME_ID);
}

int64_t hki_recorder_idle_ns(hki_recorder *r, uint64_t now_ns)
{
    hki_recorder_update(r, now_ns);
    const uint64_t busy_ns = r->progress_clock ? hki_clock_ns(r->progress_clock) : 0;
    return (int64_t)(r->record->header.now.blocked_ns - busy_ns);
}

void hki_recorder_begin_wait(hki_recorder *r, bool is_issuer, uint64_t now_ns)
{
    hki_recorder_update(r, now_ns);
    if (!r->record->header.waiting++ && !is_issuer)
        r->issuer_cpu_ns = hki_clock_ns(r->issuer_clock);
    r->issuer_waits += is_issuer;
}

void hki_recorder_end_wait(hki_recorder *r, bool is_issuer, uint64_t now_ns)
{
    hki_recorder_update(r, now_ns);
    r->issuer_waits -= is_issuer;
    if (--r->record->header.waiting && is_issuer) r->issuer_cpu_ns = hki_clock_ns(r->issuer_clock);
}

void hki_recorder_export(hki_recorder *r, uint32_t calls,
                         void (*write)(void *arg, const void *bytes, size_t n), void *arg)
{
    hki_recorder_update(r, hki_now_ns());
    const hki_flight_record *record = r->record;
    hk_flight_header h = record->header;
    h.ring = hki_min(calls, HK_FLIGHT_CALLS) + 1;
    h.cpu_ns = hki_clock_ns(CLOCK_PROCESS_CPUTIME_ID);
    h.comms = 0;
    while (h.comms < HK_FLIGHT_COMMS && record->comms[h.comms].status.version)
        h.comms++;
    write(arg, &h, sizeof h);
    write(arg, record->comms, h.comms * sizeof *record->comms);
    for (uint64_t i = 0; i < h.ring; i++) {
        const uint64_t age = (h.now.calls % h.ring + h.ring - i) % h.ring;
        const hk_flight_call none = {0};
        const bool exists = age && age <= h.now.calls;
        write(arg, exists ? &record->ring[(h.now.calls - age) % HK_FLIGHT_RING] : &none,
              sizeof none);
    }
    const bool has_error = *record->history.bootstrap.error;
    write(arg, &record->context, sizeof record->context);
    if (!record->context.nsites && !record->context.monitored_ns && !has_error) return;
    if (has_error) return write(arg, &record->history, sizeof record->history);
    size_t stacks = 0;
    while (calls >= HK_FLIGHT_CALLS && stacks < HK_FLIGHT_STACKS && r->stack_sites[stacks])
        stacks++;
    write(arg, &record->history,
          offsetof(hk_flight_history, stacks) + stacks * sizeof(hk_flight_stack));
}
