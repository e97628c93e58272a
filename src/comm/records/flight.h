/* SPDX-License-Identifier: Apache-2.0
 * Reads flight records. The caller frees a record with hki_free. */
#ifndef HKI_FLIGHT_H
#define HKI_FLIGHT_H

#include "base/base.h"

#include <hocket/unstable/flight_history.h>
#include <hocket/unstable/records.h>

/* What a process has ended with. */
typedef enum hk_flight_exception {
    HK_FLIGHT_NO_EXCEPTION,
    HK_FLIGHT_OWN_ERROR,
    HK_FLIGHT_SECONDARY_ERROR, /* of a call that timed out, or whose peer had ended */
    HK_FLIGHT_INTERRUPT,
    HK_FLIGHT_SYSTEM_EXIT
} hk_flight_exception;

/* A checked copy of a record: texts are terminated and escaped, and operations are numbered as in
 * hki_op. Other numbers are the writer's word. */
typedef struct hk_flight {
    hk_flight_header header;
    hk_flight_comm *comms;
    hk_flight_call *calls; /* oldest first; the last one is number header.now.calls, from 1 */
    uint32_t ncomms, ncalls;
    int truncated;         /* communicators or calls are missing */
    hk_flight_state state; /* of its process */
    uint64_t now_ns;       /* the writer's clock now, or at its last update if it has ended */
    int same_pids;         /* header.pid names the process here too */
    int same_machine;
    hk_flight_context context; /* zero if the record has none */
    hk_flight_history history;
    uint32_t sample;               /* the worker's latest one of history.samples */
    int outlives_job;              /* the process still runs, but without a communicator */
    hk_flight_exception exception; /* in header.exception */
    hk_flight_exception reason;    /* in header.failure.reason, after `reason_offset` bytes */
    uint32_t reason_offset;
} hk_flight;

/* Returns NULL with an error if the bytes are no record. */
hk_flight *hki_flight_parse(const void *bytes, size_t len, char error[HK_TOOL_TEXT]);

/* Gets a record, which it then owns, or NULL and the reason. */
typedef void hki_flight_file_fn(const char *path, hk_flight *, const char *error, void *arg);
/* Reads the records with that suffix in a folder, or this user's in the recorder's folders if it is
 * NULL. Returns 0 or -errno. */
int hki_flight_scan(const char *folder, const char *suffix, hki_flight_file_fn *, void *arg);

/* Returns where the program has made that call, or NULL. The record may be NULL. */
const hk_flight_site *hki_flight_call_site(const hk_flight *, const hk_flight_call *);
/* Writes "all_reduce #812 f32[1000] sum", without the number if seq is 0. Uses the function and
 * data of the site, unless that is NULL. */
void hki_flight_call_text(const hk_flight_signature *, uint64_t seq, const hk_flight_site *,
                          char out[HK_TOOL_TEXT]);

#endif
