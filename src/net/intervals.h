/* SPDX-License-Identifier: Apache-2.0
 * The intervals of failure detection that depend on each other. */
#ifndef HKI_INTERVALS_H
#define HKI_INTERVALS_H

#define HKI_CHECK_US 50000             /* between two checks of a waiting rank's peers */
#define HKI_LONG_QUEUE_CHECK_US 150000 /* the same at most, for a long queue of tasks */
#define HKI_WAIT_REPEAT_US 200000      /* after which a check tells other hosts again of a wait */
#define HKI_WAIT_VALID_US 250000 /* for which a rank that has told of a wait counts as waiting */
#define HKI_HEARTBEAT_US 250000  /* between two heartbeats to an awaited rank */
#define HKI_RECOVERY_HEARTBEAT_US 10000000 /* the heartbeat timeout of a job that can recover */
#define HKI_REPORT_US 800000 /* for a failure report to reach other hosts in a teardown */
/* Nobody has waited for a process for so long: the next wait and its question begin anew. */
#define HKI_REST_US 1000000
/* Between a broken link and blaming its rank: the cause may be on its way from another. */
#define HKI_GRACE_US 150000

_Static_assert(HKI_WAIT_VALID_US >= HKI_WAIT_REPEAT_US + HKI_CHECK_US &&
                   HKI_WAIT_VALID_US >= HKI_LONG_QUEUE_CHECK_US + HKI_CHECK_US,
               "a waiting rank must say so again before it is taken for a straggler");
_Static_assert(HKI_REST_US > HKI_HEARTBEAT_US + HKI_LONG_QUEUE_CHECK_US,
               "the pause between two heartbeats must not restart the heartbeat timeout");
_Static_assert(HKI_REPORT_US > HKI_GRACE_US + HKI_LONG_QUEUE_CHECK_US,
               "a peer must be able to ask for the report before its author has gone");

#endif
