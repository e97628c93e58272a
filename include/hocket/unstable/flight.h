/* SPDX-License-Identifier: Apache-2.0
 * Reads flight records, for hocket's own tools. May change with any release. */
#ifndef HOCKET_UNSTABLE_FLIGHT_H
#define HOCKET_UNSTABLE_FLIGHT_H

#include <hocket/unstable/flight_history.h>
#include <hocket/unstable/plan.h>

#ifdef __cplusplus
extern "C" {
#endif

/* What a process has ended with. */
typedef enum hk_flight_exception {
    HK_FLIGHT_NO_EXCEPTION,
    HK_FLIGHT_OWN_ERROR,
    HK_FLIGHT_SECONDARY_ERROR, /* of a call that timed out, or whose peer had ended */
    HK_FLIGHT_INTERRUPT,
    HK_FLIGHT_SYSTEM_EXIT
} hk_flight_exception;

/* A checked copy of a record: texts are terminated and escaped, and operations are numbered as in
 * hk_tool_op_at. Other numbers are the writer's word. */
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
HK_API hk_flight *hk_tool_flight_parse(const void *bytes, size_t len, char error[HK_TOOL_TEXT]);
HK_API void hk_tool_flight_free(hk_flight *);

/* Gets a record, which it then owns, or NULL and the reason. */
typedef void hk_tool_flight_file_fn(const char *path, hk_flight *, const char *error, void *arg);
/* Reads the records in a folder, or this user's in the recorder's folders if it is NULL. Returns 0
 * or -errno. */
HK_API int hk_tool_flight_scan(const char *folder, hk_tool_flight_file_fn *, void *arg);

/* Gets a rank on another host, and its record, which it then owns. Without a record, the peer's
 * state tells why: its host accepted the connection (stopped), refused it (dead), or was silent. */
typedef void hk_tool_flight_peer_fn(const hk_flight_peer *, hk_flight *, void *arg);
/* Asks the remote peers of the running process that writes `path` for their records, with at most
 * `calls` calls each. Only that process's user can. Returns within the timeout: 0 if the job
 * authenticates and this process has no libcrypto, else 1. */
HK_API int hk_tool_flight_query(const char *path, uint32_t calls, uint64_t timeout_us,
                                hk_tool_flight_peer_fn *, void *arg);

/* Tells the recorder that this process is exiting. For a runtime that destroys its communicators
 * before it calls exit(): the exit code then still decides whether the record stays. */
HK_API void hk_tool_flight_exiting(void);
/* Records the address of a framework's store, during a stage of hk_announce_startup. */
HK_API void hk_tool_flight_store(const char *listens, const char *dials);

typedef struct hk_flight_creation {
    const char *name;        /* equal on the members, and on no other group of the job */
    const char *job;         /* as for hk_announce_startup; NULL: the next four are not known */
    const uint32_t *members; /* as the job counts; may be NULL */
    uint32_t job_rank, job_ranks, first_local_rank, local_ranks;
    uint32_t rank, ranks;
    void *engine, *entry; /* the library's; NULL at first */
} hk_flight_creation;

/* Records that the calling thread creates a group. Repeat it, from any thread, to record that it
 * still waits. The last call has `is_over`, and the error's text if it was a timeout. */
HK_API void hk_tool_flight_creation(hk_flight_creation *, int is_over, const char *timeout);
/* Records an exit code just before _exit(), which runs no exit handler. */
HK_API void hk_tool_flight_exit(int code);
/* Records the exception because of which a communicator is about to be destroyed, and keeps the
 * record. Another call, or a new communicator, shows that the program has continued. */
HK_API void hk_tool_flight_exception(const char *text);
/* Records the message of an exception, which that function or hk_fail gets only up to "...". */
HK_API void hk_tool_flight_message(const char *text);

/* Makes messages and `hocket why` show `name` in place of calls with this tag. Only the latest
 * names are kept, so repeat it before each call. NULL removes the name from the flight record. */
HK_API void hk_tool_name_tag(hk_comm *, int tag, const char *name);

/* Returns where the program has made that call, or NULL. The record may be NULL. */
const hk_flight_site *hk_tool_flight_site(const hk_flight *, const hk_flight_call *);
/* Writes "all_reduce #812 f32[1000] sum", without the number if seq is 0. */
HK_API void hk_tool_flight_call_text(const hk_flight_signature *, uint64_t seq,
                                     char out[HK_TOOL_TEXT]);
/* The same with the function and data of a site, unless that is NULL. */
void hk_tool_flight_site_text(const hk_flight_signature *, uint64_t seq, const hk_flight_site *,
                              char out[HK_TOOL_TEXT]);
/* Writes why one call of `rank` holds back another, and the remedy, without the last period. */
void hk_tool_flight_hold_text(hk_flight_hold_reason, uint32_t rank, const char *earlier,
                              const char *later, char *out, size_t capacity);

#ifdef __cplusplus
}
#endif
#endif
