/* SPDX-License-Identifier: Apache-2.0
 * The operations of hocket.Comm, which hocket/_comm.py declares and documents. */
#ifndef HKI_BINDING_METHODS_H
#define HKI_BINDING_METHODS_H

#include "runtime.h"

/* Takes (class, name, docstring), and returns the method descriptor. The first slot of an instance
 * of the class must be its queue. */
PyObject *hki_py_method_new(PyObject *module, PyObject *arguments);

#endif
