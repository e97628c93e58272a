/* SPDX-License-Identifier: Apache-2.0
 * The record that a process shares with `hocket run`. Any thread may call the functions, which do
 * nothing under another launcher. */
#ifndef HKI_ENGINE_LAUNCHER_H
#define HKI_ENGINE_LAUNCHER_H

#include "diag/recorder.h"

/* What `hocket run` reads of this process: laid out as hk_tool_activity. */
typedef struct hki_launcher_record {
    union {
        hk_status_entry status; /* `uid` is set once the process has joined other ranks */
        struct {
            char pad[offsetof(hk_status_entry, padding)];
            _Atomic uint64_t token;
            _Atomic uint32_t member, excluded;
        };
    };
    _Atomic uint32_t suffers; /* the process because of which an operation failed; 0: none;
                                 UINT32_MAX: of another machine */
    _Atomic int32_t pid, end; /* written by the launcher: see hk_tool_activity */
    char reason[116];         /* why this process ends */
} hki_launcher_record;

/* Returns this process's rank in the launcher's job, or HK_STATUS_NO_RANK. */
uint32_t hki_launcher_rank(void);
/* Returns where a launcher of 0.3 or earlier looks for this process's wait, or NULL. */
hk_status_entry *hki_launcher_legacy_status(void);
/* Tell the launcher that this process begins to join a job, that it has joined, and that a shrink
 * has excluded another one. A token is that of the process's segment. */
void hki_launcher_set_joining(uint64_t token);
void hki_launcher_set_member(void);
void hki_launcher_set_excluded(uint64_t token);

#endif
