/* SPDX-License-Identifier: Apache-2.0
 * The public C API of the CPython, 3.9 or later, that has loaded this library. It is looked up at
 * run time, so one build serves every Python, and C programs too. */
#ifndef HKI_CPYTHON_H
#define HKI_CPYTHON_H

#include "base/base.h"

#include <stdarg.h>

/* Py_buffer, PyMethodDef, PyMemberDef, PyType_Slot and PyType_Spec of the stable ABI. */
typedef struct hki_py_buffer {
    void *buf, *obj;
    ptrdiff_t len, itemsize;
    int readonly, ndim;
    const char *format;
    ptrdiff_t *shape, *strides, *suboffsets;
    void *internal;
} hki_py_buffer;
typedef struct hki_py_method {
    const char *name;
    void *function;
    int flags;
    const char *doc;
} hki_py_method;
typedef struct hki_py_member {
    const char *name;
    int type;
    ptrdiff_t offset;
    int flags;
    const char *doc;
} hki_py_member;
typedef struct hki_py_slot {
    int slot;
    const void *value;
} hki_py_slot;
typedef struct hki_py_type_spec {
    const char *name;
    int basicsize, itemsize;
    unsigned flags;
    const hki_py_slot *slots;
} hki_py_type_spec;

enum { HKI_METH_VARARGS = 1, HKI_METH_NOARGS = 4, HKI_METH_O = 8, HKI_METH_FAST_KEYWORDS = 0x82 };
enum { HKI_T_INT = 1, HKI_T_OBJECT = 6, HKI_T_ULONG = 12, HKI_T_BOOL = 14, HKI_READONLY = 1 };
enum { HKI_TP_DEALLOC = 52, HKI_TP_METHODS = 64, HKI_TP_MEMBERS = 72 };
enum { HKI_TPFLAGS_DEFAULT = 1 << 18, HKI_PYBUF_RECORDS_RO = 0x1c };

#define HKI_CPYTHON_FUNCTIONS(X)                                                                   \
    X(int, Py_AddPendingCall, int (*)(void *), void *)                                             \
    X(void *, Py_BuildValue, const char *, ...)                                                    \
    X(void, Py_DecRef, void *)                                                                     \
    X(void, Py_IncRef, void *)                                                                     \
    X(int, Py_IsInitialized, void)                                                                 \
    X(int, PyArg_ParseTuple, void *, const char *, ...)                                            \
    X(void *, PyBool_FromLong, long)                                                               \
    X(void, PyBuffer_Release, hki_py_buffer *)                                                     \
    X(char *, PyByteArray_AsString, void *)                                                        \
    X(void *, PyByteArray_FromObject, void *)                                                      \
    X(void *, PyByteArray_FromStringAndSize, const char *, ptrdiff_t)                              \
    X(char *, PyBytes_AsString, void *)                                                            \
    X(void *, PyBytes_FromStringAndSize, const char *, ptrdiff_t)                                  \
    X(ptrdiff_t, PyBytes_Size, void *)                                                             \
    X(void *, PyCFunction_NewEx, const hki_py_method *, void *, void *)                            \
    X(void *, PyComplex_FromDoubles, double, double)                                               \
    X(double, PyComplex_ImagAsDouble, void *)                                                      \
    X(double, PyComplex_RealAsDouble, void *)                                                      \
    X(void *, PyDescr_NewMethod, void *, const hki_py_method *)                                    \
    X(void *, PyDict_GetItemString, void *, const char *)                                          \
    X(ptrdiff_t, PyDict_Size, void *)                                                              \
    X(int, PyErr_CheckSignals, void)                                                               \
    X(void, PyErr_Clear, void)                                                                     \
    X(int, PyErr_ExceptionMatches, void *)                                                         \
    X(void, PyErr_Fetch, void **, void **, void **)                                                \
    X(void, PyErr_NormalizeException, void **, void **, void **)                                   \
    X(void, PyErr_Restore, void *, void *, void *)                                                 \
    X(void *, PyErr_Format, void *, const char *, ...)                                             \
    X(void, PyErr_GetExcInfo, void **, void **, void **)                                           \
    X(int, PyErr_GivenExceptionMatches, void *, void *)                                            \
    X(void *, PyErr_NoMemory, void)                                                                \
    X(void *, PyErr_Occurred, void)                                                                \
    X(void, PyEval_RestoreThread, void *)                                                          \
    X(void *, PyEval_SaveThread, void)                                                             \
    X(void *, PyException_GetContext, void *)                                                      \
    X(double, PyFloat_AsDouble, void *)                                                            \
    X(void *, PyFloat_FromDouble, double)                                                          \
    X(void *, PyFrame_GetBack, void *)                                                             \
    X(void *, PyFrame_GetCode, void *)                                                             \
    X(int, PyFrame_GetLineNumber, void *)                                                          \
    X(int, PyGILState_Ensure, void)                                                                \
    X(void *, PyGILState_GetThisThreadState, void)                                                 \
    X(void, PyGILState_Release, int)                                                               \
    X(void *, PyInterpreterState_Get, void)                                                        \
    X(void *, PyInterpreterState_ThreadHead, void *)                                               \
    X(int, PyList_Append, void *, void *)                                                          \
    X(void *, PyList_GetItem, void *, ptrdiff_t)                                                   \
    X(ptrdiff_t, PyList_Size, void *)                                                              \
    X(void *, PyList_New, ptrdiff_t)                                                               \
    X(int, PyList_SetItem, void *, ptrdiff_t, void *)                                              \
    X(long, PyLong_AsLong, void *)                                                                 \
    X(long long, PyLong_AsLongLong, void *)                                                        \
    X(void *, PyLong_AsVoidPtr, void *)                                                            \
    X(void *, PyLong_FromLongLong, long long)                                                      \
    X(void *, PyMapping_Values, void *)                                                            \
    X(void *, PyObject_CallFunctionObjArgs, void *, ...)                                           \
    X(void *, PyObject_CallMethod, void *, const char *, const char *, ...)                        \
    X(int, PyObject_CheckBuffer, void *)                                                           \
    X(void, PyObject_Free, void *)                                                                 \
    X(void *, PyObject_GenericGetAttr, void *, void *)                                             \
    X(ptrdiff_t, PyObject_Size, void *)                                                            \
    X(int, PyObject_GetBuffer, void *, hki_py_buffer *, int)                                       \
    X(void *, PyObject_GetItem, void *, void *)                                                    \
    X(int, PyObject_IsTrue, void *)                                                                \
    X(void *, PyObject_VectorcallMethod, void *, void *const *, size_t, void *)                    \
    X(void *, PySequence_GetSlice, void *, ptrdiff_t, ptrdiff_t)                                   \
    X(void *, PySequence_Tuple, void *)                                                            \
    X(void *, PySys_GetObject, const char *)                                                       \
    X(unsigned long, PyThread_get_thread_ident, void)                                              \
    X(void *, PyThreadState_Get, void)                                                             \
    X(void *, PyThreadState_GetFrame, void *)                                                      \
    X(uint64_t, PyThreadState_GetID, void *)                                                       \
    X(void *, PyThreadState_Next, void *)                                                          \
    X(void *, PyTuple_GetItem, void *, ptrdiff_t)                                                  \
    X(void *, PyTuple_New, ptrdiff_t)                                                              \
    X(int, PyTuple_SetItem, void *, ptrdiff_t, void *)                                             \
    X(ptrdiff_t, PyTuple_Size, void *)                                                             \
    X(void *, PyType_FromSpec, const hki_py_type_spec *)                                           \
    X(void *, PyType_GenericAlloc, void *, ptrdiff_t)                                              \
    X(void *, PyUnicode_AsEncodedString, void *, const char *, const char *)                       \
    X(const char *, PyUnicode_AsUTF8, void *)                                                      \
    X(int, PyUnicode_CompareWithASCIIString, void *, const char *)                                 \
    X(void *, PyUnicode_FromFormatV, const char *, va_list)                                        \
    X(void *, PyUnicode_InternFromString, const char *)

typedef struct hki_cpython {
#define HKI_CPYTHON_FIELD(result, name, ...) result (*(name))(__VA_ARGS__);
    HKI_CPYTHON_FUNCTIONS(HKI_CPYTHON_FIELD)
    int (*PyGC_Disable)(void), (*PyGC_Enable)(void); /* NULL in 3.9 */
    int (*PyFrame_GetLasti)(void *);                 /* NULL before 3.11 */
    void (*PyCriticalSection_Begin)(void *, void *); /* both are NULL before 3.13 */
    void (*PyCriticalSection_End)(void *);
    void **PyExc_BaseException, **PyExc_KeyboardInterrupt, **PyExc_SystemExit, **PyExc_TypeError;
    void *none;
} hki_cpython;

/* Returns NULL unless the process runs a CPython that has not begun to finalize. */
const hki_cpython *hki_python(void);
/* Returns a new reference, or NULL without an error. Calls no __getattr__. Needs the GIL. */
void *hki_python_attribute(void *object, const char *name);

#endif
