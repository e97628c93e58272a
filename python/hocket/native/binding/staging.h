/* SPDX-License-Identifier: Apache-2.0
 * The memory of staging buffers. A queue keeps a few small ones; the pool has the large ones. */
#ifndef HKI_BINDING_STAGING_H
#define HKI_BINDING_STAGING_H

#include "binding/work.h"

/* Returns the operand's staging buffer, which it has until the work is settled. */
void *hki_py_work_stage(hki_py_work *, int operand, size_t bytes);
void hki_py_staging_release(hki_py_queue *, hki_py_staging *);
void hki_py_staging_free_idle(hki_py_queue *);

#endif
