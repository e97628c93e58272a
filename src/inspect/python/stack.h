/* SPDX-License-Identifier: Apache-2.0
 * Reads the stacks of Python threads. */
#ifndef HKI_PYTHON_STACK_H
#define HKI_PYTHON_STACK_H

#include <hocket/unstable/python.h>

#include <stdbool.h>

/* Notes that the calling thread is the one that makes the program's calls. Needs no GIL. */
void hki_python_note_caller(void);
/* Records the stack of that thread, whose kernel id is `caller`, or else that of the main thread.
 * Takes the GIL with `own_state`, the PyThreadState of the calling thread. */
void hki_python_record_stack(void *own_state, int caller);

/* These read the calling thread's stack, and need the GIL. */
bool hki_python_is_in_program(void);
/* Returns since when it has been recorded unchanged, or else the current time. */
uint64_t hki_python_stack_since_ns(void);

#endif
