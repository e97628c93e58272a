/* SPDX-License-Identifier: Apache-2.0
 *
 * Moves Python objects, by pickle protocol 5. The sender is trusted.
 *
 * The first message is a header. A small pickle is the header itself. Otherwise the header
 * announces the parts that follow: the pickle, the lengths of its out-of-band buffers, and those
 * buffers, which a blocking call sends from where they are. A rank gets a copy of its own object
 * too. In a collective, a rank that cannot send its object sends the text of its exception as the
 * header. */
#ifndef HKI_BINDING_OBJECTS_H
#define HKI_BINDING_OBJECTS_H

#include "binding/call.h"

PyObject *hki_py_broadcast_object(hki_py_call *);
/* The call's operation is HK_GATHER or HK_ALL_GATHER. */
PyObject *hki_py_gather_object(hki_py_call *);
PyObject *hki_py_scatter_object(hki_py_call *);
/* The same as a part of a call, whose `peer` is the root. Only that passes a tuple, or
 * NULL with an exception set. Without `copies`, it gets its own entry as it is. */
PyObject *hki_py_scatter_entries(hki_py_call *, PyObject *tuple, bool copies);
PyObject *hki_py_send_object(hki_py_call *);
PyObject *hki_py_recv_object(hki_py_call *);

#endif
