/* SPDX-License-Identifier: Apache-2.0
 *
 * Pins and unpins host memory in a thread, and likewise loads and unloads kernels. The driver may
 * wait for running kernels in all of these calls, and those may never end. */
#ifndef HKI_PINNING_H
#define HKI_PINNING_H

#include "device/gpu.h"

typedef struct hki_pinning hki_pinning;

/* Starts to pin memory in this GPU's context. Returns NULL without memory or a thread. */
hki_pinning *hki_pinning_start(const hki_gpu *, void *memory, size_t bytes);
/* Does the same for hki_gpu_load, which the functions below then treat as pinning. */
hki_pinning *hki_pinning_start_loading(const hki_gpu *, size_t bytes);
const hki_gpu_kernels *hki_pinning_kernels(const hki_pinning *);
/* Returns whether the driver has answered. Then *error is NULL, or says why it refused. */
bool hki_pinning_test(const hki_pinning *, const char **error);
/* Frees the object. With `unpin`, first unpins the memory, and waits for that until the deadline.
 * Returns false if the driver may still use the memory and the context: keep both for good. */
bool hki_pinning_end(hki_pinning *, bool unpin, uint64_t deadline_us);

#endif
