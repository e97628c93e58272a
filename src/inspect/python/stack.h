/* SPDX-License-Identifier: Apache-2.0
 * Finds the user's line in a Python stack, and records the stack of another thread. */
#ifndef HKI_PYTHON_STACK_H
#define HKI_PYTHON_STACK_H

/* Notes that the calling thread is the one that makes the program's calls. Needs no GIL. */
void hki_python_note_caller(void);
/* Records the stack of that thread, whose kernel id is `caller`, or else that of the main thread.
 * Takes the GIL with `own_state`, the PyThreadState of the calling thread. */
void hki_python_record_stack(void *own_state, int caller);

#endif
