/* SPDX-License-Identifier: Apache-2.0
 * Lets go of the arrays of a blocking send or receive that a signal handler's exception ends. */
#ifndef HKI_BINDING_INTERRUPT_H
#define HKI_BINDING_INTERRUPT_H

#include "binding/work.h"

/* Cancels a pending work's receive, and gives its sends a copy of their data. A message that is in
 * transfer gets a moment to arrive, or else the communicator is aborted. Returns whether a receive
 * was cancelled. The exception stays set. */
bool hki_py_interrupt_messages(hki_py_work *);
/* Leaves a received message to the next receive, or else aborts the communicator. */
void hki_py_interrupt_put_back(hki_py_queue *, const void *data, size_t count, hk_dtype, int source,
                               int tag);

#endif
