/* SPDX-License-Identifier: Apache-2.0
 *
 * The flight recorder: writes an engine's flight record (hocket/unstable/flight_record.h). The
 * engine's lock guards it.
 *
 * Reading the clock would slow a small call by a tenth. So calls that follow each other closely
 * are sampled, and each sample stands for `weight` calls. Long waits are always measured.
 *
 * Limits: a stack of more than about 50 frames loses its middle. A faulty network path has the
 * names of its sites only if host and site together have at most 40 bytes.
 *
 * Calls reach it through hki_observe_begin and hki_observe_end. With files off the record is a
 * memfd, which Ctrl-\ and hk_comm_dump open through /proc. */
#ifndef HKI_RECORDER_H
#define HKI_RECORDER_H

#include "diag/callers.h"
#include "diag/live_trace.h"

#include <hocket/unstable/flight_history.h>

#include <pthread.h>
#include <time.h>

#define HKI_STATUS_SET(to, field, value) __atomic_store_n(&(to)->field, value, __ATOMIC_RELAXED)
#define HKI_RECORDER_TIMED_BYTES (16 << 10) /* calls from this size on are always timed */

typedef struct hki_flight_record {
    hk_flight_header header;
    hk_flight_comm comms[HK_FLIGHT_COMMS];
    hk_flight_call ring[HK_FLIGHT_RING];
    hk_flight_context context;
    hk_flight_history history;
} hki_flight_record;

typedef struct hki_recorder {
    hki_flight_record *record;
    hk_flight_call *next;       /* in the ring */
    uint32_t countdown, stride; /* calls until the next sample; between two samples */
    uint64_t sampled_ns;
    hki_flight_file *file; /* NULL: the record is a memfd, or private memory */
    int fd;                /* by which the launcher and local peers find the record; may be -1 */
    uint64_t closed_comms;
    uint32_t oldest_tag;    /* belongs to tag_names.c */
    uint32_t logged_faults; /* a bit for each hk_path_fault; belongs to path_verdict.c */

    /* PyTorch's future threads wait while the program computes. So a wait in a thread other than
     * the one that issues calls counts only while that one uses no CPU. */
    pthread_t issuer;
    clockid_t issuer_clock;
    uint32_t issuer_waits;
    uint64_t issuer_cpu_ns; /* at the last update, while only other threads wait */
    uint64_t long_waits_ns;
    clockid_t progress_clock; /* of the progress thread; 0: there is none */

    hki_live_trace live;
    hki_callers callers;
    bool has_job_rank;         /* hk_flight_header.rank is a framework's */
    uint64_t first_exit_calls; /* hk_flight_counters.calls at hk_flight_header.first_exit */
    uint64_t stack_sites[HK_FLIGHT_STACKS]; /* hk_flight_context.nsites after their last use */
} hki_recorder;

/* Returns false without memory. A record that finds no room in a file is a memfd. One whose
 * token is 0 is private memory. */
bool hki_recorder_open(hki_recorder *, uint64_t token);
/* Keeps the file if a communicator has failed or a call is pending. Accepts a zeroed recorder. */
void hki_recorder_close(hki_recorder *);

/* Returns hk_flight_header.pid_namespace of this process. */
uint64_t hki_recorder_pid_namespace(void);

/* Returns an entry for a new communicator, or NULL if all are in use. */
hk_flight_comm *hki_recorder_add_comm(hki_recorder *, uint64_t uid, uint32_t rank, uint32_t ranks);
/* The same for one that cannot become the job's. */
HKI_EXPORT hk_flight_comm *hki_recorder_add_entry(hki_recorder *, uint64_t uid, uint32_t rank,
                                                  uint32_t ranks);
HKI_EXPORT void hki_recorder_remove_comm(hki_recorder *, hk_flight_comm *);
/* Makes a communicator the job's, in place of one that was shrunk or grown. */
void hki_recorder_replace_job(hki_recorder *, const hk_flight_comm *);
/* Notes why hk_comm_shrink returns HK_NO_QUORUM, until the process has a job again. */
void hki_recorder_no_quorum(hki_recorder *, hk_flight_no_quorum, uint32_t reached, uint32_t of);
/* Brackets a bootstrap. `name` is equal on its ranks. */
void hki_recorder_begin_bootstrap(hki_recorder *, uint64_t name, uint32_t rank, uint32_t ranks);
void hki_recorder_end_bootstrap(hki_recorder *, bool succeeded, uint32_t link_mb_per_s);
/* Notes the addresses and the last error of a bootstrap. NULL keeps a text, and a long one is cut.
 * They stay until a bootstrap begins or succeeds. */
HKI_EXPORT void hki_recorder_note_bootstrap(hki_recorder *, const char *listens, const char *dials,
                                            const char *error);
/* Notes that the program is ending by its own decision. */
void hki_recorder_exiting(hki_recorder *);
HKI_EXPORT void hki_recorder_exception(hki_recorder *, const char *text);
/* Notes the end of a local rank, or more about it. Ignores one that follows another rank's end or
 * failure, unless the program has continued since. */
HKI_EXPORT void hki_recorder_peer_exit(hki_recorder *, hk_flight_exit);
static inline bool hki_recorder_is_exiting(const hki_recorder *r)
{
    return __atomic_load_n(&r->record->header.exited, __ATOMIC_RELAXED);
}

static inline uint64_t hki_recorder_trace_request(const hki_recorder *r)
{
    return __atomic_load_n(&r->record->context.log.trace_request, __ATOMIC_RELAXED);
}

/* Returns whether the call that is about to start must be timed with hki_recorder_sample. */
static inline bool hki_recorder_is_next(const hki_recorder *r, size_t bytes)
{
    return HKI_UNLIKELY(r->countdown == 1 || bytes >= HKI_RECORDER_TIMED_BYTES);
}

/* The same, and counts the call. */
static inline bool hki_recorder_is_due(hki_recorder *r, size_t bytes)
{
    const bool is_due = hki_recorder_is_next(r, bytes);
    r->countdown--;
    return is_due;
}
/* Returns the call's weight. */
uint32_t hki_recorder_sample(hki_recorder *, uint64_t now_ns);

/* Appends a pending call. `signature` has the layout of hk_flight_signature. */
static inline hk_flight_call *hki_recorder_append(hki_recorder *r, uint64_t uid, uint64_t seq,
                                                  const void *signature, size_t bytes)
{
    hki_flight_record *record = r->record;
    hk_flight_call *call = r->next;
    r->next = call + 1 == record->ring + HK_FLIGHT_RING ? record->ring : call + 1;
    call->seq = seq;
    call->comm = (uint32_t)(uid >> 32);
    HKI_STATUS_SET(call, status, HK_FLIGHT_PENDING);
    memcpy(&call->signature, signature, sizeof call->signature);
    call->begin_ns = call->end_ns = 0;
    record->header.now.bytes += bytes;
    __atomic_store_n(&record->header.now.calls, record->header.now.calls + 1, __ATOMIC_RELEASE);
    return call;
}

static inline bool hki_recorder_is_issuer(const hki_recorder *r)
{
    return pthread_equal(r->issuer, pthread_self());
}
/* Bracket a long wait of the calling thread; `is_issuer` is equal in both. */
void hki_recorder_begin_wait(hki_recorder *, bool is_issuer, uint64_t now_ns);
void hki_recorder_end_wait(hki_recorder *, bool is_issuer, uint64_t now_ns);
/* Brings the counters and their checkpoints up to date. */
HKI_EXPORT void hki_recorder_update(hki_recorder *, uint64_t now_ns);

/* Returns the time in which the program was blocked, less the progress thread's CPU time, which
 * blocks it on a shared core. So it can fall. */
int64_t hki_recorder_idle_ns(hki_recorder *, uint64_t now_ns);

/* Passes a copy of the record with at most `calls` calls to `write`, in pieces. */
void hki_recorder_export(hki_recorder *, uint32_t calls,
                         void (*write)(void *arg, const void *bytes, size_t n), void *arg);

#endif
