/* SPDX-License-Identifier: Apache-2.0
 *
 * Writes a trace file (diag/trace_form.h). Events are kept in a buffer of fixed size, and written
 * when it is full or is flushed. Events that cannot be written, or exceed the budget
 * (HOCKET_TRACE_BYTES), are counted, and the first error is kept. It has no lock: only one thread
 * may use it at a time. */
#ifndef HKI_TRACE_H
#define HKI_TRACE_H

#include "diag/trace_form.h"

#define HKI_TRACE_ROOM 4096 /* events: 384 KiB */

typedef struct hki_trace {
    int fd, error; /* error: -errno of the first failure, 0: none */
    uint64_t written, dropped;
    size_t used;
    bool ended, stopped;       /* stopped: by the budget */
    uint64_t from_ns, last_ns; /* last_ns: the latest end of a written event */
    uint32_t rank;
    uint32_t link_mb_per_s; /* set before hki_trace_end */
    char path[512];
    uint8_t room[HKI_TRACE_ROOM][HKI_TRACE_EVENT];
} hki_trace;

/* folder/UID-rankR.hktrace. NULL: no memory. A file that cannot be made is the trace's first
 * failure. Strings are copied. */
hki_trace *hki_trace_open(const char *folder, const hk_tool_trace *head);
void hki_trace_put(hki_trace *, const hk_tool_event *);
void hki_trace_flush(hki_trace *);
/* Writes the rest; what was written and dropped, and the failure, are final after: no event may
 * follow. */
void hki_trace_end(hki_trace *, uint64_t to_ns);
void hki_trace_free(hki_trace *); /* NULL: nothing */

#endif
