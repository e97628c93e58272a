/* SPDX-License-Identifier: Apache-2.0
 * Writes call sites to the flight record. The engine's lock is held. */
#ifndef HKI_TOOL_CALL_SITE_H
#define HKI_TOOL_CALL_SITE_H

#include <hocket/unstable/python.h>

/* The two halves of hk_tool_python_call_site. The second tells the program's threads apart. */
void hki_record_call_site(hk_comm *, const hk_python_site *, const char *data);
void hki_record_caller(hk_comm *, const hk_python_site *);
/* Adds a site that holds from the record's call `number` on, from 0. */
void hki_record_site_from(hk_comm *, uint64_t number, const hk_python_site *, const char *data);

#endif
