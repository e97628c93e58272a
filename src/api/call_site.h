/* SPDX-License-Identifier: Apache-2.0
 * Writes call sites to the flight record. */
#ifndef HKI_API_CALL_SITE_H
#define HKI_API_CALL_SITE_H

#include "base/base.h"

#include <hocket/unstable/call_site.h>

/* NULL, or returns the id by which a language's runtime knows the calling thread. */
HKI_EXPORT extern uint64_t (*hki_runtime_thread_id)(void);
/* Makes messages call `comm` by this name, and its rank i by ranks[i]. Call it before any
 * operation. */
HKI_EXPORT void hki_name_group(hk_comm *comm, const char *name, const int *ranks);

/* ---- The engine's lock is held */
/* The two halves of hk_tool_call_site. The second tells the program's threads apart. */
void hki_record_call_site(hk_comm *, const hk_call_site *, const char *data);
void hki_record_caller(hk_comm *, const hk_call_site *);
/* Adds a site that holds from the record's call `number` on, from 0. */
void hki_record_site_from(hk_comm *, uint64_t number, const hk_call_site *, const char *data);

#endif
