/* SPDX-License-Identifier: Apache-2.0
 * Collectives on arrays of unequal lengths. Each first exchanges the lengths. */
#ifndef HKI_BINDING_VECTORS_H
#define HKI_BINDING_VECTORS_H

#include "binding/call.h"

/* The call's operation is HK_GATHER, or HK_ALL_GATHER with a `peer` of -1. */
PyObject *hki_py_gather_v(hki_py_call *);
PyObject *hki_py_scatter_v(hki_py_call *);
PyObject *hki_py_all_to_all_v(hki_py_call *);

#endif
