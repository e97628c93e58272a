/* SPDX-License-Identifier: Apache-2.0 */
#include "runtime.h"

hki_py_runtime hki_py_state;

int64_t hki_py_take_number(PyObject *number)
{
    const int64_t value = number ? PyLong_AsLongLong(number) : -1;
    Py_DecRef(number);
    return value;
}

int64_t hki_py_cache_add(hki_py_cache *cache, PyObject *key)
{
    const int64_t value = hki_py_take_number(HKI_PY_HOOK(cache->hook, "(O)", key));
    if (value < 0) return value;
    const size_t i = cache->misses++ % HKI_COUNT(cache->entries);
    PyObject *evicted = cache->entries[i].key;
    cache->entries[i].key = hki_py_ref(key);
    cache->entries[i].value = value;
    Py_DecRef(evicted);
    return value;
}

void hki_py_raise(PyObject *type, hki_py_context context, const char *format, ...)
{
    PyErr_Clear();
    va_list arguments;
    va_start(arguments, format);
    PyObject *text = PyUnicode_FromFormatV(format, arguments);
    va_end(arguments);
    if (text) PyErr_Format(type, "rank %d: %s: %U", context.rank, context.call, text);
    Py_DecRef(text);
}

PyObject *hki_py_attribute(PyObject *object, const char *name)
{
    PyObject *key = PyUnicode_InternFromString(name);
    PyObject *value = key ? PyObject_GenericGetAttr(object, key) : NULL;
    Py_DecRef(key);
    PyErr_Clear();
    return value;
}

PyTypeObject *hki_py_new_type(const char *name, size_t body_bytes, PyMethodDef *methods,
                              PyMemberDef *members, PyGetSetDef *properties, destructor dealloc)
{
    PyType_Slot slots[] = {{Py_tp_methods, methods},
                           {Py_tp_members, members},
                           {Py_tp_getset, properties},
                           {Py_tp_dealloc, dealloc},
                           {0}};
    const int bytes = (int)(sizeof(PyObject) + body_bytes);
    return (PyTypeObject *)PyType_FromSpec(
        &(PyType_Spec){name, bytes, 0, Py_TPFLAGS_DEFAULT, slots});
}

void hki_py_free(PyObject *object)
{
    PyObject *type = (PyObject *)Py_TYPE(object);
    PyObject_Free(object);
    Py_DecRef(type);
}
