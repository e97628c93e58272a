/* SPDX-License-Identifier: Apache-2.0 */
#include "functions.h"

#define STRIDE (sizeof "P0, " - 1)

bool hki_py_address(PyObject *object, void **address)
{
    Py_buffer buffer;
    if (PyObject_GetBuffer(object, &buffer, PyBUF_RECORDS_RO)) return false;
    *address = buffer.buf;
    PyBuffer_Release(&buffer);
    return true;
}

static bool convert(char kind, PyObject *object, hki_py_value *value)
{
    if (kind == 'O' || (kind == 'P' && object == Py_None))
        value->pointer = kind == 'O' ? object : NULL;
    else if (kind == 'F')
        value->real = PyFloat_AsDouble(object);
    else if (kind == 'N' || PyLong_Check(object))
        value->integer = (int64_t)PyLong_AsUnsignedLongLongMask(object);
    else
        return hki_py_address(object, &value->pointer);
    return !PyErr_Occurred();
}

/* `self` is the address of the row, plus 1 if the call releases the GIL. */
PyObject *hki_py_call_function(PyObject *self, PyObject *const *given, Py_ssize_t n,
                               PyObject *keywords)
{
    const char *row = PyLong_AsVoidPtr(self);
    const bool releases_gil = (uintptr_t)row & 1;
    const hki_py_function *f = (const void *)(row - releases_gil);
    if (keywords || (size_t)n != (strlen(f->arguments) + 2) / STRIDE)
        return PyErr_Format(PyExc_TypeError, "%s takes (%s)", f->method.ml_name, f->arguments);
    hki_py_value arguments[HKI_PY_MAX_ARGUMENTS];
    for (Py_ssize_t i = 0; i < n; i++)
        if (!convert(f->arguments[i * STRIDE], given[i], &arguments[i])) return NULL;
    PyThreadState *thread = hki_py_release_if(releases_gil);
    const hki_py_value result = f->run(arguments);
    hki_py_acquire(thread);
    if (PyErr_Occurred()) return NULL;
    if (*f->result == 'I') return PyLong_FromLongLong(result.integer);
    return result.text ? PyBytes_FromString(result.text) : hki_py_ref(Py_None);
}

PyObject *hki_py_functions(PyObject *module, PyObject *releases_gil)
{
    hki_py_function *tables[] = {hki_py_library_functions,
                                 hki_py_bootstrap_functions,
                                 hki_py_flight_functions,
                                 hki_py_creation_functions,
                                 hki_py_monitor_functions,
                                 hki_py_xla_functions,
                                 NULL};
    PyObject *list = PyList_New(0);
    for (size_t i = 0; tables[i]; i++)
        for (hki_py_function *f = tables[i]; list && f->run; f++) {
            PyObject *self = PyLong_FromVoidPtr((char *)f + (releases_gil == Py_True));
            if (!self || !hki_py_append(list, PyCFunction_NewEx(&f->method, self, NULL)))
                hki_py_clear(&list);
            Py_DecRef(self);
        }
    return list;
}
