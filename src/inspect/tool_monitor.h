/* SPDX-License-Identifier: Apache-2.0
 * Gives a binding's monitor access to the flight record of the process. */
#ifndef HKI_TOOL_MONITOR_H
#define HKI_TOOL_MONITOR_H

#include "comm/comm.h"
#include "diag/history.h"

/* Returns the engine with its lock held, or NULL if there is none, or if this is its callback. */
hki_engine *hki_monitor_lock(void);
void hki_monitor_unlock(hki_engine *);
/* Is hk_tool_monitor_stack for a stack whose files are known. */
void hki_monitor_sample(int thread, bool is_worker, const char *activity, const char *line,
                        const hk_flight_stack *);
/* As hk_tool_monitor. Gives the worker and another thread, each unless it has made a call. */
void hki_monitor_turn(hki_caller idle[2]);

#endif
