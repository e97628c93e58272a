/* SPDX-License-Identifier: Apache-2.0
 * Memory that a device pins. */
#ifndef HKI_PINNED_H
#define HKI_PINNED_H

#include "base/base.h"

/* Maps zeroed pages that forked children do not inherit, or returns NULL. Free with hki_unmap. */
void *hki_map_for_pinning(size_t bytes);
/* Returns `ulimit -l` in bytes; UINT64_MAX: unlimited. */
uint64_t hki_pin_limit(void);

#endif
