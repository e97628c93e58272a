/* SPDX-License-Identifier: Apache-2.0
 *
 * What the files of the extension module hocket._binding share.
 *
 * All functions need the GIL. One that returns NULL or false has set a Python exception, unless its
 * comment says otherwise. Rare cases are left to hooks in hocket/_native.py, and to the Handle. */
#ifndef HKI_BINDING_RUNTIME_H
#define HKI_BINDING_RUNTIME_H

/* One binary serves all releases with a GIL, so it uses only functions that 3.9 has. The headers
 * before 3.11 hide the buffer protocol from the limited API. */
#include <patchlevel.h>
#include <pyconfig.h>
#if PY_VERSION_HEX >= 0x030b0000 && !defined(Py_GIL_DISABLED)
#define Py_LIMITED_API 0x030b0000
#endif
#include <Python.h>
#include <structmember.h>

#include "base/base.h"

/* Public functions that the limited API leaves out. The weak ones are NULL in older releases. */
PyAPI_FUNC(PyFrameObject *) PyFrame_GetBack(PyFrameObject *);
PyAPI_FUNC(PyThreadState *) PyInterpreterState_ThreadHead(PyInterpreterState *);
PyAPI_FUNC(PyThreadState *) PyThreadState_Next(PyThreadState *);
PyAPI_FUNC(PyObject *) PyObject_VectorcallMethod(PyObject *, PyObject *const *, size_t, PyObject *);
PyAPI_FUNC(const char *) PyUnicode_AsUTF8(PyObject *);
__attribute__((weak)) PyAPI_FUNC(int) PyFrame_GetLasti(PyFrameObject *);
__attribute__((weak)) PyAPI_FUNC(int) PyGC_Disable(void);
__attribute__((weak)) PyAPI_FUNC(int) PyGC_Enable(void);

/* Other threads may run while more than this is copied or reduced. */
#define HKI_PY_LARGE_BYTES ((size_t)64 << 10)

typedef struct hki_py_runtime {
    PyObject *hooks;
    PyObject *invalid, *unsupported, *mismatch; /* hocket's exceptions */
} hki_py_runtime;

extern hki_py_runtime hki_py_state;

/* Calls a hook with the arguments of Py_BuildValue. */
#define HKI_PY_HOOK(name, ...) PyObject_CallMethod(hki_py_state.hooks, name, __VA_ARGS__)

/* Begins each function that Python calls. In a free-threaded interpreter, a critical section takes
 * the place of the GIL: it too is released whenever the thread blocks. */
#ifdef Py_GIL_DISABLED
#define HKI_PY_GUARD                                                                               \
    __attribute__((cleanup(PyCriticalSection_End))) PyCriticalSection section;                     \
    PyCriticalSection_Begin(&section, hki_py_state.hooks)
#else
#define HKI_PY_GUARD (void)0
#endif

#define HKI_PY_FAST_METHOD(name, function)                                                         \
    {                                                                                              \
        name, (PyCFunction)(void (*)(void))(function), METH_FASTCALL | METH_KEYWORDS, NULL         \
    }

/* Convert between an object and the fields after its header. */
static inline void *hki_py_body(PyObject *object) { return object + 1; }
static inline PyObject *hki_py_object(void *body) { return (PyObject *)body - 1; }

static inline PyObject *hki_py_ref(PyObject *object)
{
    Py_IncRef(object);
    return object;
}

static inline void hki_py_clear(PyObject **reference)
{
    PyObject *object = *reference;
    *reference = NULL;
    if (object) Py_DecRef(object);
}

/* Drops a result, and returns whether there was one. */
static inline bool hki_py_drop(PyObject *result)
{
    if (result) Py_DecRef(result);
    return result != NULL;
}

/* Takes over the reference to `item`, which may be NULL after an exception. */
static inline bool hki_py_append(PyObject *list, PyObject *item)
{
    const bool is_added = item && !PyList_Append(list, item);
    return hki_py_drop(item) && is_added;
}

/* Return NULL if the GIL stays held, and accept that. */
static inline PyThreadState *hki_py_release_if(bool wanted)
{
    return wanted ? PyEval_SaveThread() : NULL;
}

static inline void hki_py_acquire(PyThreadState *thread)
{
    if (thread) PyEval_RestoreThread(thread);
}

/* Remembers a hook's integer results for the last few objects, which it keeps alive. */
typedef struct hki_py_cache {
    const char *hook;
    uint32_t misses;
    struct {
        PyObject *key;
        int64_t value;
    } entries[16];
} hki_py_cache;

/* Both return a negative number after an exception. The second takes over its reference. */
int64_t hki_py_cache_add(hki_py_cache *, PyObject *key);
int64_t hki_py_take_number(PyObject *number);

static inline int64_t hki_py_cache_get(hki_py_cache *cache, PyObject *key)
{
    for (size_t i = 0; i < HKI_COUNT(cache->entries); i++)
        if (cache->entries[i].key == key) return cache->entries[i].value;
    return hki_py_cache_add(cache, key);
}

/* The start of an error message: "rank 1: gather: ". */
typedef struct hki_py_context {
    int rank;
    const char *call;
} hki_py_context;

/* Raises `type` with the format of PyUnicode_FromFormat. */
__attribute__((cold)) void hki_py_raise(PyObject *type, hki_py_context, const char *format, ...);
#define HKI_PY_INVALID(...) (hki_py_raise(hki_py_state.invalid, __VA_ARGS__), false)

/* Returns a new reference, or NULL without an error. Calls no __getattr__. */
PyObject *hki_py_attribute(PyObject *object, const char *name);

/* Returns a new type whose instances have a zeroed body. The tables must stay. `dealloc` ends with
 * hki_py_free. */
PyTypeObject *hki_py_new_type(const char *name, size_t body_bytes, PyMethodDef *, PyMemberDef *,
                              PyGetSetDef *, destructor dealloc);
void hki_py_free(PyObject *object);

#endif
