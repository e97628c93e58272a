/* SPDX-License-Identifier: Apache-2.0
 * Exit handlers. */
#ifndef HKI_OS_EXIT_H
#define HKI_OS_EXIT_H

#include "base/export.h"

/* Like atexit, but passes the argument of exit(), or 0 if the library is unloaded. */
HKI_EXPORT void hki_at_exit(void (*handler)(void *unused, int status));

#endif
