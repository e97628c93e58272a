/* SPDX-License-Identifier: Apache-2.0
 * The process's pool of staging buffers in host memory. malloc maps large blocks anew each time,
 * and faulting their pages in takes longer than the copy. Any thread may call these. */
#ifndef HKI_POOL_H
#define HKI_POOL_H

#include "base/base.h"

/* Returns uninitialized memory, aligned to 64 bytes, or NULL. */
HKI_EXPORT void *hki_pool_alloc(size_t bytes);
/* Takes NULL too. */
HKI_EXPORT void hki_pool_free(void *);
/* Frees the buffers that are not in use. */
void hki_pool_release(void);
/* Returns how many large buffers were used, and how many of them were new. */
HKI_EXPORT void hki_pool_counts(uint64_t *used, uint64_t *fresh);

#endif
