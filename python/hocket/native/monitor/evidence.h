/* SPDX-License-Identifier: Apache-2.0
 * Gives a binding's monitor access to the flight record of the process. */
#ifndef HKI_TOOL_MONITOR_H
#define HKI_TOOL_MONITOR_H

#include "comm/comm.h"
#include "diag/history.h"

/* Returns the engine with its lock held, or NULL if there is none, or if this is its callback. */
hki_engine *hki_monitor_lock(void);
void hki_monitor_unlock(hki_engine *);

/* Start and end the time in which one thread calls hki_monitor_turn four times per second. The
 * start returns false if there is no record. */
bool hki_monitor_start(void);
void hki_monitor_stop(void);
/* Saves the records of remote ranks that hold this one up. Gives the worker and another thread,
 * each unless it has made a call since the last turn. */
void hki_monitor_turn(hki_caller idle[2]);
/* Records such a thread's stack. `line` is the user's innermost one. If `activity` is empty, the
 * thread's system call gives it. */
void hki_monitor_sample(int thread, bool is_worker, const char *activity, const char *line,
                        const hk_flight_stack *);
/* Begins or ends a live trace if that is due. Returns whether one is on, and gives the worker.
 * `has_phases`: the binding should add the phases of its training steps. */
bool hki_monitor_follow_live_trace(hki_caller *worker, bool *has_phases);
/* Adds a sample of the worker to it. `activity` may be empty. */
void hki_monitor_sample_live(const char *activity, const char *line);

#endif
