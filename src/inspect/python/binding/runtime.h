/* SPDX-License-Identifier: Apache-2.0
 *
 * What the files of this folder share. They implement hocket.Comm's operations and hocket.Work.
 *
 * All functions need the GIL. One that returns NULL or false has set a Python exception, unless its
 * comment says otherwise. Rare cases are left to hooks in hocket/_native.py, and to the Handle. */
#ifndef HKI_BINDING_RUNTIME_H
#define HKI_BINDING_RUNTIME_H

#include "inspect/python/cpython.h"

/* Other threads may run while more than this is copied or reduced. */
#define HKI_PY_LARGE_BYTES ((size_t)64 << 10)

typedef struct hki_py_runtime {
    void *hooks;
    void *invalid, *unsupported, *mismatch; /* hocket's exceptions */
    void *lock;                             /* NULL unless the interpreter is free-threaded */
    size_t header_bytes;                    /* sizeof(PyObject) */
} hki_py_runtime;

extern hki_cpython hki_py;
extern hki_py_runtime hki_py_state;

/* Calls a hook with the arguments of Py_BuildValue. */
#define HKI_PY_HOOK(name, ...) hki_py.PyObject_CallMethod(hki_py_state.hooks, name, __VA_ARGS__)

/* Begins each function that Python calls. In a free-threaded interpreter, a critical section takes
 * the place of the GIL: it too is released whenever the thread blocks. */
#define HKI_PY_GUARD                                                                               \
    __attribute__((cleanup(hki_py_unlock))) uintptr_t section[4];                                  \
    if (HKI_UNLIKELY(hki_py_state.lock != NULL))                                                   \
    hki_py.PyCriticalSection_Begin(section, hki_py_state.lock)

static inline void hki_py_unlock(void *section)
{
    if (HKI_UNLIKELY(hki_py_state.lock != NULL)) hki_py.PyCriticalSection_End(section);
}

/* Convert between an object and the fields after its header. */
static inline void *hki_py_body(void *object) { return (char *)object + hki_py_state.header_bytes; }
static inline void *hki_py_object(void *body) { return (char *)body - hki_py_state.header_bytes; }
static inline void *hki_py_type(void *object) { return ((void **)hki_py_body(object))[-1]; }

static inline void *hki_py_ref(void *object)
{
    hki_py.Py_IncRef(object);
    return object;
}

static inline void hki_py_clear(void **reference)
{
    void *object = *reference;
    *reference = NULL;
    if (object) hki_py.Py_DecRef(object);
}

/* Drops a result, and returns whether there was one. */
static inline bool hki_py_drop(void *result)
{
    if (result) hki_py.Py_DecRef(result);
    return result != NULL;
}

/* Takes over the reference to `item`, which may be NULL after an exception. */
static inline bool hki_py_append(void *list, void *item)
{
    const bool is_added = item && !hki_py.PyList_Append(list, item);
    return hki_py_drop(item) && is_added;
}

/* Return NULL if the GIL stays held, and accept that. */
static inline void *hki_py_release_if(bool wanted)
{
    return wanted ? hki_py.PyEval_SaveThread() : NULL;
}

static inline void hki_py_acquire(void *thread)
{
    if (thread) hki_py.PyEval_RestoreThread(thread);
}

/* Remembers a hook's integer results for the last few objects, which it keeps alive. */
typedef struct hki_py_cache {
    const char *hook;
    uint32_t misses;
    struct {
        void *key;
        int64_t value;
    } entries[16];
} hki_py_cache;

/* Both return a negative number after an exception. The second takes over its reference. */
int64_t hki_py_cache_add(hki_py_cache *, void *key);
int64_t hki_py_take_number(void *number);

static inline int64_t hki_py_cache_get(hki_py_cache *cache, void *key)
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
__attribute__((cold)) void hki_py_raise(void *type, hki_py_context, const char *format, ...);
#define HKI_PY_INVALID(...) (hki_py_raise(hki_py_state.invalid, __VA_ARGS__), false)

/* PyGetSetDef of the stable ABI. */
typedef struct hki_py_property {
    const char *name;
    void *(*get)(void *self, void *closure);
    void *set, *doc, *closure;
} hki_py_property;

/* Returns a new type whose instances have a zeroed body. `members` gives offsets in the body, and
 * is changed. The tables must stay. `dealloc` ends with hki_py_free. */
void *hki_py_new_type(const char *name, size_t body_bytes, const hki_py_method *methods,
                      hki_py_member *members, const hki_py_property *, void (*dealloc)(void *));
void hki_py_free(void *object);

#endif
