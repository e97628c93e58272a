/* SPDX-License-Identifier: Apache-2.0
 * Observes a Python program without running bytecode, which its profilers would see, and in which
 * its signal handlers could run. */
#ifndef HKI_PYTHON_STACK_H
#define HKI_PYTHON_STACK_H

#include "runtime.h"

#include "diag/callers.h"

#include <hocket/unstable/python.h>

/* Returns Python's id of the calling thread, or 0. It does not need the GIL. */
uint64_t hki_python_thread_id(void);
/* Records the stack of a thread. The main thread stands in for a worker that is at no line of the
 * user. Takes the GIL with `own_state`, that of the calling thread. */
void hki_python_record_stack(PyThreadState *own_state, const hki_caller *, bool is_worker);
/* Does so for a live trace. */
void hki_python_sample_live(PyThreadState *own_state, const hki_caller *worker);

/* These read the calling thread's stack, and need the GIL. */
/* Returns a hash of its code objects and its places in them, or 0. */
uint64_t hki_python_stack_key(void);
bool hki_python_is_in_program(void);
/* Returns since when it has been recorded unchanged, or else the current time. */
uint64_t hki_python_stack_since_ns(void);

/* ---- site.c, gc_time.c; Python calls these */
/* Sets folders, each with a final slash. The first one that is not empty stays. `program` is that
 * of a program that is installed itself, within site-packages. */
void hki_python_set_folders(const char *standard, const char *hocket, const char *torch,
                            const char *program);
/* Takes (phase, info), as an entry of gc.callbacks. */
PyObject *hki_python_gc_callback(PyObject *module, PyObject *arguments);
/* Traces the time of the collections since its last call. */
void hki_python_gc_trace(void);

#endif
