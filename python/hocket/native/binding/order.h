/* SPDX-License-Identifier: Apache-2.0
 *
 * Runs calls on the same memory in order, where one of them is staged. The library sees only the
 * staging buffer, so it cannot tell. The later call comes after the earlier one's event, and the
 * copies are the actions of events, so they need no Python thread. */
#ifndef HKI_BINDING_ORDER_H
#define HKI_BINDING_ORDER_H

#include "binding/work.h"

/* The events that a call comes after. It starts as zeros. */
typedef struct hki_py_after {
    hk_event **events;
    uint32_t count, capacity;
} hki_py_after;

/* Finds the pending calls that a prepared work must follow. Fills its staging buffers, unless one
 * of those calls has yet to write the array. Release the events after a failure too. */
bool hki_py_order_prepare(hki_py_work *, hki_py_context, hki_py_after *);
void hki_py_order_release(hki_py_after *);
/* Call it if a work stays pending when its method returns. Later calls can then follow it, and its
 * outputs are copied back as soon as the library finishes it. Sets no exception. */
void hki_py_order_leave(hki_py_work *);
/* Writes a successful work's staged outputs to their arrays, once. Needs no GIL. */
void hki_py_order_copy_back(void *work);
/* The work no longer uses this operand's memory. */
void hki_py_order_forget(hki_py_work *, hki_py_operand *);

#endif
