/* SPDX-License-Identifier: Apache-2.0 */
#include "inspect/python/binding/runtime.h"

#define TP_GETSET 73

hki_cpython hki_py;
hki_py_runtime hki_py_state;

int64_t hki_py_take_number(void *number)
{
    const int64_t value = number ? hki_py.PyLong_AsLongLong(number) : -1;
    hki_py.Py_DecRef(number);
    return value;
}

int64_t hki_py_cache_add(hki_py_cache *cache, void *key)
{
    const int64_t value = hki_py_take_number(HKI_PY_HOOK(cache->hook, "(O)", key));
    if (value < 0) return value;
    const size_t i = cache->misses++ % HKI_COUNT(cache->entries);
    void *evicted = cache->entries[i].key;
    cache->entries[i].key = hki_py_ref(key);
    cache->entries[i].value = value;
    hki_py.Py_DecRef(evicted);
    return value;
}

void hki_py_raise(void *type, hki_py_context context, const char *format, ...)
{
    hki_py.PyErr_Clear();
    va_list arguments;
    va_start(arguments, format);
    void *text = hki_py.PyUnicode_FromFormatV(format, arguments);
    va_end(arguments);
    if (text) hki_py.PyErr_Format(type, "rank %d: %s: %U", context.rank, context.call, text);
    hki_py.Py_DecRef(text);
}

void *hki_py_new_type(const char *name, size_t body_bytes, const hki_py_method *methods,
                      hki_py_member *members, const hki_py_property *properties,
                      void (*dealloc)(void *))
{
    for (hki_py_member *member = members; member->name; member++)
        member->offset += (ptrdiff_t)hki_py_state.header_bytes;
    const hki_py_slot slots[] = {{HKI_TP_METHODS, methods},
                                 {HKI_TP_MEMBERS, members},
                                 {TP_GETSET, properties},
                                 {HKI_TP_DEALLOC, dealloc},
                                 {0}};
    const int bytes = (int)(hki_py_state.header_bytes + body_bytes);
    return hki_py.PyType_FromSpec(&(hki_py_type_spec){name, bytes, 0, HKI_TPFLAGS_DEFAULT, slots});
}

void hki_py_free(void *object)
{
    void *type = hki_py_type(object);
    hki_py.PyObject_Free(object);
    hki_py.Py_DecRef(type);
}
