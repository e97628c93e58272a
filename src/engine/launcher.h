/* SPDX-License-Identifier: Apache-2.0
 * The record that a process shares with `hocket run`. Any thread may call the functions, which do
 * nothing under another launcher. */
#ifndef HKI_ENGINE_LAUNCHER_H
#define HKI_ENGINE_LAUNCHER_H

#include "diag/recorder.h"

/* The launcher creates a memfd with one of these for each of its ranks: HOCKET_ACTIVITY_FD is its
 * descriptor, and HOCKET_ACTIVITY_SLOT the index of a rank's record. There is no lock. The layout
 * is fixed, because the launcher may be of another release. */
typedef struct hki_launcher_record {
    char unused[64];
    _Atomic uint64_t uid; /* of a communicator, once the process has joined other ranks */
    char padding[40];
    _Atomic uint64_t token;    /* names the process to other ranks */
    _Atomic uint32_t member;   /* it has joined a job; 0: `excluded` is not known */
    _Atomic uint32_t excluded; /* written by other ranks, which have shrunk the job without it */
    _Atomic uint32_t suffers;  /* the process because of which an operation failed; 0: none;
                                  UINT32_MAX: of another machine */
    /* Written by the launcher, so that the other ranks can say how this one has ended. */
    _Atomic int32_t pid;
    _Atomic int32_t end; /* n > 0: signal n killed it; -1 - n: it exited with code n; 0: it runs */
    char reason[116];    /* why it ends, as given to hk_fail; "": not known */
} hki_launcher_record;

/* Returns this process's rank in the launcher's job, or HK_STATUS_NO_RANK. */
uint32_t hki_launcher_rank(void);
/* Tell the launcher that this process begins to join a job, that it has joined, and that a shrink
 * has excluded another one. A token is that of the process's segment. */
void hki_launcher_set_joining(uint64_t token);
void hki_launcher_set_member(void);
void hki_launcher_set_excluded(uint64_t token);

_Static_assert(sizeof(hki_launcher_record) == 256, "the layout is fixed");

#endif
