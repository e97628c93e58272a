/* SPDX-License-Identifier: Apache-2.0
 * Reads the stacks of Python threads. */
#ifndef HKI_PYTHON_STACK_H
#define HKI_PYTHON_STACK_H

#include "diag/callers.h"

#include <hocket/unstable/python.h>

/* Returns Python's id of the calling thread, or 0. It does not need the GIL. */
uint64_t hki_python_thread_id(void);
/* Records the stack of a thread. The main thread stands in for a worker that is at no line of the
 * user. Takes the GIL with `own_state`, the PyThreadState of the calling thread. */
void hki_python_record_stack(void *own_state, const hki_caller *, bool is_worker);
/* Does so for a live trace. */
void hki_python_sample_live(void *own_state, const hki_caller *worker);

/* These read the calling thread's stack, and need the GIL. */
bool hki_python_is_in_program(void);
/* Returns since when it has been recorded unchanged, or else the current time. */
uint64_t hki_python_stack_since_ns(void);

#endif
