/* SPDX-License-Identifier: Apache-2.0
 * Logs the members of the job in the flight record. */
#ifndef HKI_COMM_JOB_LOG_H
#define HKI_COMM_JOB_LOG_H

#include "comm/comm.h"
#include "diag/job_log.h"

/* Logs the start, recovery or join that has led to `comm`, and its sites. `change` ends the event's
 * text. The engine's lock is held. */
void hki_comm_log_members(const hk_comm *, hk_flight_event_kind, const char *change);

#endif
