/* SPDX-License-Identifier: Apache-2.0
 * Tells what another thread of this process is doing. */
#ifndef HKI_THREAD_ACTIVITY_H
#define HKI_THREAD_ACTIVITY_H

#include "base/export.h"

/* Returns a static text such as "sleeping", or "" if /proc does not tell. */
HKI_EXPORT const char *hki_thread_activity(int thread_id);

#endif
