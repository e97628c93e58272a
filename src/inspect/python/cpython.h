/* SPDX-License-Identifier: Apache-2.0
 * The public C API of the CPython, 3.9 or later, that has loaded this library. It is looked up at
 * run time, so one build serves every Python, and C programs too. */
#ifndef HKI_CPYTHON_H
#define HKI_CPYTHON_H

#include "base/base.h"

#define HKI_CPYTHON_FUNCTIONS(X)                                                                   \
    X(int, Py_IsInitialized, void)                                                                 \
    X(int, Py_AddPendingCall, int (*)(void *), void *)                                             \
    X(void, Py_DecRef, void *)                                                                     \
    X(char *, PyBytes_AsString, void *)                                                            \
    X(void *, PyDict_GetItemString, void *, const char *)                                          \
    X(void, PyErr_Clear, void)                                                                     \
    X(void, PyErr_GetExcInfo, void **, void **, void **)                                           \
    X(int, PyErr_GivenExceptionMatches, void *, void *)                                            \
    X(void, PyEval_RestoreThread, void *)                                                          \
    X(void *, PyEval_SaveThread, void)                                                             \
    X(void *, PyException_GetContext, void *)                                                      \
    X(void *, PyFrame_GetBack, void *)                                                             \
    X(void *, PyFrame_GetCode, void *)                                                             \
    X(int, PyFrame_GetLineNumber, void *)                                                          \
    X(int, PyGILState_Ensure, void)                                                                \
    X(void *, PyGILState_GetThisThreadState, void)                                                 \
    X(void, PyGILState_Release, int)                                                               \
    X(void *, PyInterpreterState_Get, void)                                                        \
    X(void *, PyInterpreterState_ThreadHead, void *)                                               \
    X(void *, PyList_GetItem, void *, ptrdiff_t)                                                   \
    X(long, PyLong_AsLong, void *)                                                                 \
    X(void *, PyMapping_Values, void *)                                                            \
    X(void *, PyObject_CallMethod, void *, const char *, const char *, ...)                        \
    X(void *, PyObject_GenericGetAttr, void *, void *)                                             \
    X(void *, PySys_GetObject, const char *)                                                       \
    X(void *, PyThreadState_Get, void)                                                             \
    X(void *, PyThreadState_GetFrame, void *)                                                      \
    X(uint64_t, PyThreadState_GetID, void *)                                                       \
    X(void *, PyThreadState_Next, void *)                                                          \
    X(void *, PyTuple_GetItem, void *, ptrdiff_t)                                                  \
    X(void *, PyUnicode_AsEncodedString, void *, const char *, const char *)                       \
    X(int, PyUnicode_CompareWithASCIIString, void *, const char *)                                 \
    X(void *, PyUnicode_InternFromString, const char *)

typedef struct hki_cpython {
#define HKI_CPYTHON_FIELD(result, name, ...) result (*(name))(__VA_ARGS__);
    HKI_CPYTHON_FUNCTIONS(HKI_CPYTHON_FIELD)
    int (*PyGC_Disable)(void), (*PyGC_Enable)(void); /* NULL in 3.9 */
    int (*PyFrame_GetLasti)(void *);                 /* NULL before 3.11 */
    void **PyExc_BaseException, **PyExc_KeyboardInterrupt, **PyExc_SystemExit;
} hki_cpython;

/* Returns NULL unless the process runs a CPython that has not begun to finalize. */
const hki_cpython *hki_python(void);
/* Returns a new reference, or NULL without an error. Calls no __getattr__. Needs the GIL. */
void *hki_python_attribute(void *object, const char *name);

#endif
