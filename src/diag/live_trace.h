/* SPDX-License-Identifier: Apache-2.0
 *
 * A live trace: some seconds of all communicators of a running rank, for `hocket report`.
 *
 * The tool sets hk_flight_log.trace_request, in the file or by a status query. The rank notices
 * that at its next timed call or periodic check, and records into a file beside its flight record.
 * The tool reads that file, or fetches it in pieces. Only one release reads it.
 *
 * The file of a killed rank stays until another rank starts. */
#ifndef HKI_LIVE_TRACE_H
#define HKI_LIVE_TRACE_H

#include "diag/flight_files.h"
#include "diag/trace_form.h"

#include <hocket/unstable/flight_record.h>

#define HKI_LIVE_TRACE ".hklive"
#define HKI_LIVE_EVENTS 43000 /* so that the file has 4 MiB */
#define HKI_LIVE_PLACES 128
#define HKI_LIVE_PIECE_BYTES (192 << 10) /* fits the send buffer of a query */
#define HKI_LIVE_MAX_MS 600000
/* Requests must grow, so that a replayed query starts nothing. */
#define HKI_LIVE_REQUEST(previous, ms) ((((previous) >> 32) + 1) << 32 | (ms))

typedef struct hki_live_place {
    uint32_t samples; /* of the program's stack */
    char activity[40], line[152];
} hki_live_place;

typedef struct hki_live_data {
    uint64_t request;
    uint64_t to_ns; /* 0 until the trace has ended */
    uint32_t ncomms, nevents, samples, link_mb_per_s;
    hki_live_place places[HKI_LIVE_PLACES];
    uint8_t heads[HK_FLIGHT_COMMS][HKI_TRACE_HEAD];
    /* In place of its checksum, each has the index of its communicator. */
    uint8_t events[HKI_LIVE_EVENTS][HKI_TRACE_EVENT];
} hki_live_data;

/* The engine's lock guards it, but any thread may add events. */
typedef struct hki_live_trace {
    hki_flight_file *file; /* stays for a while after the end, so that it can be fetched */
    uint64_t request;      /* the last one that the rank has acted on */
    uint64_t from_ns;
    _Atomic uint64_t due_ns; /* of its end, and then of the file's removal */
    bool is_on;
} hki_live_trace;

/* Removes the last trace, and begins one if the request is new. It stays off without room. */
void hki_live_trace_begin(hki_live_trace *, uint64_t token, uint64_t request);
void hki_live_trace_end(hki_live_trace *);
/* Returns the index for the communicator's events, or -1 if there are too many. */
int hki_live_trace_add_comm(hki_live_trace *, const hk_tool_trace *head);
/* Ignores an event that began before the trace. NULL stands for the trace of the process, if there
 * is one. */
void hki_live_trace_put(hki_live_trace *, int comm, const hk_tool_event *);
HKI_EXPORT void hki_live_trace_sample(hki_live_trace *, const char *activity, const char *line);
/* Passes at most `bytes` of what its file has so far to `write`. */
void hki_live_trace_read(const hki_live_trace *, uint64_t offset, size_t bytes,
                         void (*write)(void *arg, const void *bytes, size_t n), void *arg);
void hki_live_trace_after_fork(void);

/* Makes any bytes safe to read as such a file. Returns false if `len` of them are none. */
bool hki_live_data_check(hki_live_data *, size_t len);
/* Writes a communicator's trace file to `out`, which has the size of the data. Returns its size. */
size_t hki_live_data_extract(const hki_live_data *, uint32_t comm, uint8_t *out);

#endif
