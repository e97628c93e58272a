/* SPDX-License-Identifier: Apache-2.0
 * Writes the log of a flight record: the job's identity, events and settings. The engine's lock
 * guards it. */
#ifndef HKI_JOB_LOG_H
#define HKI_JOB_LOG_H

#include "diag/recorder.h"

/* Writes the versions and settings of this process. */
void hki_job_log_open(hk_flight_log *);
/* Adds an event that began `age_ns` ago, or rewords the one of that kind and key. A full log drops
 * its oldest stall, or else the oldest event after the start. */
HKI_EXPORT __attribute__((format(printf, 5, 6))) void hki_job_log_add(hki_flight_record *,
                                                                      hk_flight_event_kind,
                                                                      uint32_t key, uint64_t age_ns,
                                                                      const char *format, ...);
bool hki_job_log_has(const hk_flight_log *, hk_flight_event_kind);

static inline bool hki_job_log_is_event(const hk_flight_event *e, uint32_t kind, uint32_t key)
{
    return e->key == key && (e->kind == HK_FLIGHT_LEAVE ? HK_FLIGHT_FAILURE : e->kind) ==
                                (kind == HK_FLIGHT_LEAVE ? HK_FLIGHT_FAILURE : kind);
}

/* Fixes the job's identity, before a shrink or grow changes its communicator. */
static inline void hki_job_log_keep_id(hki_flight_record *r)
{
    if (!r->context.log.events.id) r->context.log.events.id = r->header.job;
}

#endif
