/* SPDX-License-Identifier: Apache-2.0
 *
 * Counts and times what a communicator does, and writes its trace, if HOCKET_STATS=1 or
 * HOCKET_TRACE is set, or during a live trace. Otherwise the pointer to the statistics is NULL, and
 * each place that would report to them tests this pointer. It changes under the engine's lock.
 *
 * There are three kinds of time. An *operation* lasts from issue to finish, whichever thread makes
 * progress on it. A *call* is the time that a thread of the program spends inside hocket, and a
 * *wait* is the part of it that waits for other ranks. A *span* is marked by the program. Every
 * function takes the lock itself. */
#ifndef HKI_STATS_H
#define HKI_STATS_H

#include "diag/histogram.h"
#include "diag/live_trace.h"
#include "diag/trace.h"
#include "os/lock.h"
#include "os/os.h"
#include "plan/call.h"

#define HKI_SPANS_OPEN 64 /* spans open at a time, of all threads */
#define HKI_INTERFACES 16

/* Finished operations of one kind. */
typedef struct hki_tally {
    uint64_t bytes, ns;
    uint64_t skew_ns, transfer_ns; /* of those that are timed */
    hki_histogram durations, late, transfers;
} hki_tally;

typedef struct hki_open_span {
    uint32_t thread;
    uint64_t since_ns;
    char name[HKI_TRACE_NAME];
} hki_open_span;

typedef struct hki_stats {
    hki_lock lock;
    bool table; /* to be printed at the end */
    uint64_t from_ns;
    hki_interface before[HKI_INTERFACES]; /* for the table */
    size_t interfaces;
    hki_trace *trace; /* NULL: none */
    struct hki_stats *next_traced;
    hki_live_trace *live; /* NULL: none */
    int live_comm;
    bool is_only_live;      /* the program has not asked for statistics */
    hk_stats_t before_live; /* the traffic until then */
    uint64_t no_room; /* spans that could not be kept */
    uint64_t calls, in_calls_ns, waited_ns, wait_cpu_ns, span_ns;
    uint32_t open;
    hki_open_span spans[HKI_SPANS_OPEN];
    hki_tally tally[HKI_OPS];
} hki_stats;

typedef struct hki_stats_wait {
    uint64_t since_ns, cpu_ns;
} hki_stats_wait;

/* With a table at the end, a trace in a folder, or both. NULL: no memory. If there was none for the
 * trace, `trace` is NULL. */
hki_stats *hki_stats_new(bool table, const char *folder, const hk_tool_trace *head);
void hki_stats_free(hki_stats *); /* nobody else knows it any more */
/* trace_flush.c: starts or ends the periodic flush of its trace. */
void hki_stats_flush_periodically(hki_stats *, bool on);
/* Adds an event of the whole process to the oldest trace that is open, if there is one. */
void hki_stats_process_event(const hk_tool_event *);
/* Starts to copy the events to a live trace, or with NULL stops. Needs the engine's lock. */
void hki_stats_set_live(hki_stats *, hki_live_trace *, int comm);
/* Adds what is known here to what others have counted. */
void hki_stats_read(hki_stats *, hk_stats_t *);
/* The communicator ends: open spans end here, the trace is told what moved over the links and is
 * complete. */
void hki_stats_end(hki_stats *, const hk_stats_t *links);
/* stats_table.c: prints the table; who: "rank 2 (host b, pid 77)" */
void hki_stats_print(const hki_stats *, const hk_stats_t *, const char *who, uint32_t ranks);

/* ---- Operations. If it is known when the last rank entered, `timed`, the time until then is told
 * apart. */
void hki_stats_operation(hki_stats *, const hk_tool_event *, bool timed, uint64_t last_entry_ns);

/* Adds a counter event to the trace, if there is one. */
void hki_stats_counter(hki_stats *, const char *name, uint64_t value);

/* ---- Calls, of a thread that may have to wait: what they are is a name of static storage */
uint64_t hki_stats_entered(hki_stats *);
/* Needs the engine's lock. The statistics are NULL if a live trace has ended during the call. */
void hki_stats_left(hki_stats *, uint64_t since_ns, const char *what, uint64_t seq, bool blocks);
/* Reads the pointer without the engine's lock. */
#define HKI_STATS(stats) __atomic_load_n(&(stats), __ATOMIC_ACQUIRE)
#define HKI_STATS_ENTER(stats)                                                                     \
    (HKI_UNLIKELY(__atomic_load_n(&(stats), __ATOMIC_RELAXED) != NULL)                             \
         ? hki_stats_entered(HKI_STATS(stats))                                                     \
         : 0)
#define HKI_STATS_LEAVE(stats, since, what, seq, blocks)                                           \
    (HKI_UNLIKELY(since) ? hki_stats_left((stats), (since), (what), (seq), (blocks)) : (void)0)

/* ---- Waits inside them: told where threads wait, which knows no communicator; it is the call's of
 * this thread */
hki_stats_wait hki_stats_wait_begin(void);
void hki_stats_wait_end(hki_stats_wait);

/* ---- Spans of the calling thread. false: too many are open, or none is. A live trace may begin
 * inside a span, so it makes neither an error */
bool hki_stats_span_begin(hki_stats *, const char *name);
bool hki_stats_span_end(hki_stats *);

#endif
