/* SPDX-License-Identifier: Apache-2.0
 *
 * The timeout clock, hki_now_us: monotonic time, less the time in which this process was suspended
 * by a signal, a debugger, a cgroup freezer or a hypervisor.
 *
 * None of these notifies a library. So the clock advances by at most HKI_CLOCK_STEP_US between two
 * readings of the process, and every timed wait must read it more often than that. Its values mean
 * nothing to other processes. Use hki_now_ns for measurements.
 *
 * All functions are thread-safe and async-signal-safe. */
#ifndef HKI_CLOCK_H
#define HKI_CLOCK_H

#include "base/export.h"

#include <stdint.h>

#define HKI_CLOCK_STEP_US 250000
#define HKI_CLOCK_SLICE_US 100000 /* how long a timed wait sleeps between two readings */

/* Returns CLOCK_MONOTONIC minus the timeout clock, as of the last reading. */
HKI_EXPORT uint64_t hki_clock_offset_us(void);
/* Counts all time since the last reading. Call it after a blocking call that cannot be sliced. */
void hki_clock_count_gap(void);

#endif
