/* SPDX-License-Identifier: Apache-2.0
 *
 * Events. An event has a reference count: its handle, the request that it stands for, and the tasks
 * that wait for it. A waiting task is in the list of its event, so that recording the event can
 * wake the task's engine. An engine outlives its tasks, and a task leaves the list before it ends.
 *
 * Take the lock of an engine before the lock of an event. Recording takes only the lock of the
 * event. Any thread may call the functions that take an event, with or without an engine's lock. */
#ifndef HKI_EVENT_H
#define HKI_EVENT_H

#include "engine/engine.h"

/* A task's place in the list of an event that it comes after. */
typedef struct hki_after {
    hk_event *event;
    hki_engine *engine;
    struct hki_after *next, **link; /* link: what points to this one */
} hki_after;
#define HKI_AFTER_MAX 4096

/* The events that a task comes after. */
typedef struct hki_after_list {
    hki_after *each; /* NULL: none */
    uint32_t count;
} hki_after_list;

struct hk_event {
    hki_lock lock;
    _Atomic uint32_t users, recorded; /* recorded: threads sleep on it */
    hk_status status;                 /* once recorded */
    hki_after *waiting;
    /* Optional. Runs once, under the engine's lock: when the event's task has succeeded or, if it
     * has none, before a task that comes after it starts. */
    void (*action)(void *arg);
    void *arg;
};

HKI_EXPORT hk_event *hki_event_new(void);        /* with one user; NULL without memory */
HKI_EXPORT hk_event *hki_event_hold(hk_event *); /* one user more; returns it */
HKI_EXPORT void hki_event_drop(hk_event *);      /* the last user frees it */
/* Only the first record counts. Others may drop the event as soon as it is recorded: hold it. */
HKI_EXPORT void hki_event_record(hk_event *, hk_status);
/* Clears the event. Returns false, and leaves it unchanged, if tasks wait for it. */
bool hki_event_reset(hk_event *);
/* Returns the recorded status, or HK_WAIT_EXPIRED. No engine's lock may be held. */
hk_status hki_event_wait(hk_event *, uint64_t timeout_us);

/* Records the event of a task, if it has one, and gives up the use. */
void hki_event_finish(hk_event **, hk_status);

/* ---- The engine's lock is held */
/* Comes after n events, none of them NULL. HK_NO_MEMORY: after none. */
hk_status hki_after_set(hki_after_list *, hki_engine *, hk_event *const *events, size_t n);
bool hki_after_waits(const hki_after_list *);       /* for one event at least */
/* All are recorded. Returns the first failure, or else runs their actions. */
hk_status hki_after_complete(const hki_after_list *);
void hki_after_forget(hki_after_list *);            /* it comes after nothing any more */

#endif
