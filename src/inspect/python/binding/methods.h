/* SPDX-License-Identifier: Apache-2.0
 * The operations of hocket.Comm, which hocket/_comm.py declares and documents. */
#ifndef HKI_BINDING_METHODS_H
#define HKI_BINDING_METHODS_H

#include "inspect/python/binding/runtime.h"

/* Takes (class, name, docstring), and returns the method descriptor. The first slot of an instance
 * of the class must be its queue. */
void *hki_py_method_new(void *module, void *arguments);

/* Returns a list of functions for `hooks`, the module hocket._native. */
HK_API void *hk_tool_python_binding(void *hooks);

#endif
