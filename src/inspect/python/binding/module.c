/* SPDX-License-Identifier: Apache-2.0
 * Hands the binding's functions to Python, which loads this library with ctypes. */
#include "inspect/python/binding/methods.h"
#include "inspect/python/binding/work.h"

#define HEADER_BYTES_WITH_GIL (2 * sizeof(void *))

static void *address(void *module, void *object)
{
    hki_py_buffer buffer;
    if (hki_py.PyObject_GetBuffer(object, &buffer, HKI_PYBUF_RECORDS_RO)) return NULL;
    const uintptr_t at = (uintptr_t)buffer.buf;
    hki_py.PyBuffer_Release(&buffer);
    return hki_py.Py_BuildValue("K", at);
}

HK_API void *hk_tool_python_binding(void *hooks)
{
    static const hki_py_method functions[] = {
        {"address", address, HKI_METH_O, NULL},
        {"method", hki_py_method_new, HKI_METH_VARARGS, NULL},
        {"queue", hki_py_queue_new, HKI_METH_VARARGS, NULL},
        {"wait_all", hki_py_wait_all, HKI_METH_VARARGS, NULL},
        {"wait_any", hki_py_wait_any, HKI_METH_VARARGS, NULL}};
    if (!hki_python()) return NULL;
    hki_py = *hki_python();
    hki_py_runtime *s = &hki_py_state;
    s->hooks = hki_py_ref(hooks);
    void *constants = HKI_PY_HOOK("constants", NULL); /* kept for good */
    if (!constants || !hki_py.PyArg_ParseTuple(constants, "OOOn", &s->invalid, &s->unsupported,
                                               &s->mismatch, &s->header_bytes))
        return NULL;
    if (s->header_bytes > HEADER_BYTES_WITH_GIL && hki_py.PyCriticalSection_Begin && !s->lock)
        s->lock = constants;
    void *list = hki_py_work_init() ? hki_py.PyList_New(HKI_COUNT(functions)) : NULL;
    for (ptrdiff_t i = 0; list && i < (ptrdiff_t)HKI_COUNT(functions); i++) {
        void *function = hki_py.PyCFunction_NewEx(&functions[i], NULL, NULL);
        if (!function || hki_py.PyList_SetItem(list, i, function)) hki_py_clear(&list);
    }
    return list;
}
