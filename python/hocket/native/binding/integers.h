/* SPDX-License-Identifier: Apache-2.0
 *
 * Sums, averages and multiplies Python integers without overflow or truncation. A sum adds the two
 * halves of each integer separately. A product gathers the factors. A numpy.int64 is summed in the
 * same way, since a rank without data often passes a plain 0 in its place. */
#ifndef HKI_BINDING_INTEGERS_H
#define HKI_BINDING_INTEGERS_H

#include "binding/call.h"

/* Returns whether a reduction of this argument is one of those. */
static inline bool hki_py_is_integer_reduction(const hki_py_array *in, hk_redop op, int operation)
{
    if (in->form == HKI_PY_NUMPY_SCALAR) return in->element.dtype == HK_I64 && op == HK_SUM;
    return in->form == HKI_PY_INT &&
           (op == HK_SUM || op == HK_PROD || (op == HK_AVG && operation < HKI_PY_SCAN));
}

/* Rewrites a call on one i64, which `recv` gets unless it is NULL. May change *operation. */
bool hki_py_integers_prepare(hki_py_work *, hk_call *, hk_options *, int *operation);
/* Stores the result in that `recv`, and returns whether it is exact there. Needs no GIL. */
bool hki_py_integers_store(hki_py_work *);
/* Returns any result as a Python number. */
PyObject *hki_py_integers_result(hki_py_work *);

#endif
