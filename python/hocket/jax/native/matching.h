/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes the members of a group run the same collective of the same execution.
 *
 * XLA orders the executions that one thread starts on one set of devices. So calls match by arrival
 * while only main threads start any. That reports a mismatch at once, and works for programs that
 * differ slightly between processes, whose run ids differ too. Once any member has seen another
 * thread, the group uses announcements.h.
 *
 * The agreement costs one network latency, or two with threads. Traces show it as a small
 * all_reduce or send.
 *
 * A step that only the main thread calls may differ between processes, unless a worker calls a
 * function of the same name. If a worker's function seems to differ, a warning says so after
 * 5 s. Computations with several local devices that start in different orders fail after that time.
 *
 * An error numbers ranks within the group of the failed collective, and lists the JAX process of
 * each. All later collectives repeat the first error. */
#ifndef HOCKET_XLA_MATCHING_H
#define HOCKET_XLA_MATCHING_H

#include "devices.h"
#include "xla_abi.h"

#include <hocket/unstable/flight_record.h>

#include <stdatomic.h>

typedef struct call_id {
    int tag;          /* of the instruction */
    int module;       /* its checksum */
    uint32_t run_id;  /* of the execution */
    const char *name; /* for messages */
} call_id;

/* Python sets it before a thread other than the main one starts a module with collectives. */
extern atomic_bool hki_xla_has_threads;

/* The handler. Returns an error object of XLA, or NULL. */
void *hki_xla_call(xla_frame *);
/* Makes messages and `hocket why` show `name` in place of calls with this tag. Only the latest
 * names are kept, so repeat it before each call. NULL removes the name from the flight record. */
void name_tag(hk_comm *, int tag, const char *name);

/* Waits until all members have this call, and it is its turn. Locks the group, even on failure. */
hk_status matching_begin(const device *, group *, const call_id *);
/* Unlocks the group. After a failure, abort its communicator first. */
void matching_end(group *, hk_status);

/* Returns options with this tag, which messages then call by that name. */
hk_options matching_options(hk_comm *, int tag, const char *name);
/* Ends a name from a peer at its first unprintable character. */
void matching_check_name(hk_flight_tag_name *);

#endif
