/* SPDX-License-Identifier: Apache-2.0
 * Lets a language binding add to the flight record. May change with any release. */
#ifndef HOCKET_UNSTABLE_FLIGHT_H
#define HOCKET_UNSTABLE_FLIGHT_H

#include <hocket/hocket.h>
#include <hocket/unstable/flight_record.h>

#ifdef __cplusplus
extern "C" {
#endif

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
/* Returns hk_flight_counters.blocked_ns of this process, as of its last update. */
HK_API uint64_t hk_tool_flight_blocked_ns(hk_comm *);
/* Records an exit code just before _exit(), which runs no exit handler. */
HK_API void hk_tool_flight_exit(int code);
/* Records the exception because of which a communicator is about to be destroyed, and keeps the
 * record. Another call, or a new communicator, shows that the program has continued. */
HK_API void hk_tool_flight_exception(const char *text);
/* Adds the versions of a runtime or framework to the record, unless it has them. */
HK_API void hk_tool_flight_versions(const char *text);
/* Records how many training steps the job has finished. */
HK_API void hk_tool_flight_step(uint64_t step);
/* Replaces the failure before the latest recovery in the job's history by an orderly leave. */
HK_API void hk_tool_flight_leave(const char *text);
/* Logs that the ranks exit for a restart, and copies the job's id and history to `saved`. Returns
 * their size, or 0 if there is no job or they do not fit. */
HK_API size_t hk_tool_flight_stop(const char *text, void *saved, size_t capacity);
/* Makes this job the continuation of one that has stopped. All its ranks must call it alike. Data
 * of another size is ignored. */
HK_API void hk_tool_flight_resume(const char *text, const void *saved, size_t bytes);
/* Records the message of an exception, which that function or hk_fail gets only up to "...". */
HK_API void hk_tool_flight_message(const char *text);

/* Makes messages and `hocket why` show `name` in place of calls with this tag. Only the latest
 * names are kept, so repeat it before each call. NULL removes the name from the flight record. */
HK_API void hk_tool_name_tag(hk_comm *, int tag, const char *name);

#ifdef __cplusplus
}
#endif
#endif
