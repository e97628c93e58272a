/* SPDX-License-Identifier: Apache-2.0
 * The thresholds of the analysis. Those that ranks use too are in flight_history.h. A new one needs
 * a job in tests/diagnosis/ended_jobs. */
#ifndef HOCKET_WHY_THRESHOLDS_H
#define HOCKET_WHY_THRESHOLDS_H

#include <hocket/unstable/flight_history.h>

/* ---- Waits */
#define CAUSE_HANG_NS HK_FLIGHT_LONG_WAIT_NS /* a shorter wait is no hang */
#define SHORT_HANG_NS 100000000U    /* a wait that a rank was last seen in before a timeout */
#define BLOCKED_NS 250000000U       /* a rank that has waited for less may be about to continue */
#define LOSSY_WAIT_NS 5000000000ULL /* that a slow or lossy link may delay a small message */
#define BACKEND_NS 5000000000ULL    /* that another library may take for a call */
#define STRAGGLER_SHARE 0.2         /* of the time, by which each other rank is blocked longer */
#define WORKING_CPUS 0.1            /* a late rank that uses so many is not stuck */
#define WORKING_IO_NS 3000000000ULL /* nor is one that has read or written within this time */

/* ---- Patterns of calls */
#define RECENT_CALLS 32  /* in which a rank may have deviated before it blocked */
#define LEAST_EVIDENCE 3 /* calls that followed the pattern before that */

/* ---- The monitor thread */
#define SLACK_NS (2 * HK_FLIGHT_MONITOR_NS) /* by which its observations may be late */
#define GIL_NS (6 * HK_FLIGHT_MONITOR_NS)   /* without a turn: the program holds the GIL */

/* ---- The start and end of a job */
#define STAGE_NS 250000000U    /* between two calls of hk_announce_startup */
#define EXIT_NS 10000000000ULL /* that an interpreter may take to exit */
/* Without a known signal, a wait counts if the job does no more than this after it. */
#define SOON_NS 30000000000ULL
#define SOON_CALLS 4

#endif
