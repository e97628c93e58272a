/* SPDX-License-Identifier: Apache-2.0
 *
 * Records the calls of another library, such as NCCL, on a communicator with the same ranks. They
 * then get hocket's flight record, failure detection and mismatch check. May change with any
 * release. */
#ifndef HOCKET_UNSTABLE_WATCH_H
#define HOCKET_UNSTABLE_WATCH_H

#include <hocket/unstable/call_site.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Stays valid until the communicator is destroyed. Events of a finished call are ignored. */
typedef struct hk_watch_call {
    hk_request *task; /* NULL: it was not recorded */
    uint64_t number;
} hk_watch_call;

typedef enum hk_watch_event {
    HK_WATCH_BEHIND,  /* its stream has not reached it */
    HK_WATCH_REACHED, /* its stream has */
    HK_WATCH_AWAITED, /* a future or a stream waits for it */
    HK_WATCH_BLOCKED, /* the calling thread waits for it, until it notes any of the following */
    HK_WATCH_UNBLOCKED,
    HK_WATCH_DONE,
    HK_WATCH_REFUSED, /* the library has not issued it */
    HK_WATCH_FAILED,
    HK_WATCH_TIMED_OUT,
    HK_WATCH_UNSEEN /* without a call: later ones may be missed, as those of a graph are */
} hk_watch_event;

/* Starts to watch. No collective may precede it, and no operation follow. A mismatch ends the
 * process with exit code 1, on all ranks of the job. */
HK_API hk_status hk_tool_watch_start(hk_comm *);
/* Returns hk_flight_signature.op for a name such as "all_reduce". */
HK_API uint8_t hk_tool_watch_op(const char *name);
/* Records a call. The site must outlive the communicator. With HK_FLIGHT_ON_GPU it is ordered on a
 * stream. Then it begins as HK_WATCH_BLOCKED, is not timed, and a collective that is done implies
 * the earlier ones. */
HK_API hk_watch_call hk_tool_watch_call(hk_comm *, hk_flight_signature, const hk_call_site *,
                                        const char *data);
HK_API void hk_tool_watch_event(hk_comm *, hk_watch_call, hk_watch_event);

#ifdef __cplusplus
}
#endif
#endif
