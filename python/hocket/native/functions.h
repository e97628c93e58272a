/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes C functions callable from Python. The compiler checks each row of a table against the
 * function's prototype. A row has the result, the name and the arguments with their positions:
 *
 *     X(INT, hk_comm_split, P0, N1, N2, P3)
 *
 * P is a pointer: an address, None, or an object whose buffer it points to. N is an integer, F a
 * float, and O an object, for which the call must hold the GIL.
 * The result is VOID, INT, or TEXT for bytes or None. */
#ifndef HKI_BINDING_FUNCTIONS_H
#define HKI_BINDING_FUNCTIONS_H

#include "runtime.h"

#define HKI_PY_MAX_ARGUMENTS 10

typedef union hki_py_value {
    void *pointer;
    const char *text;
    int64_t integer;
    double real;
} hki_py_value;

typedef struct hki_py_function {
    PyMethodDef method;
    hki_py_value (*run)(const hki_py_value *);
    const char *result, *arguments; /* as in the row */
} hki_py_function;

#define P0 (a[0].pointer)
#define P1 (a[1].pointer)
#define P2 (a[2].pointer)
#define P3 (a[3].pointer)
#define P4 (a[4].pointer)
#define P5 (a[5].pointer)
#define P6 (a[6].pointer)
#define P7 (a[7].pointer)
#define P8 (a[8].pointer)
#define P9 (a[9].pointer)
#define N0 (a[0].integer)
#define N1 (a[1].integer)
#define N2 (a[2].integer)
#define N3 (a[3].integer)
#define N4 (a[4].integer)
#define N5 (a[5].integer)
#define N6 (a[6].integer)
#define N7 (a[7].integer)
#define F0 (a[0].real)
#define O0 ((PyObject *)P0)
#define O3 ((PyObject *)P3)

#define HKI_PY_VOID(call) ((call), (hki_py_value){0})
#define HKI_PY_INT(call) ((hki_py_value){.integer = (int64_t)(call)})
#define HKI_PY_TEXT(call) ((hki_py_value){.text = (call)})
#define HKI_PY_RUN(result, name, ...)                                                              \
    static hki_py_value run_##name(const hki_py_value *a)                                          \
    {                                                                                              \
        return HKI_PY_##result(name(__VA_ARGS__));                                                 \
    }
#define HKI_PY_ROW(result, name, ...)                                                              \
    {HKI_PY_FAST_METHOD(#name, hki_py_call_function), run_##name, #result, #__VA_ARGS__},
#define HKI_PY_TABLE(table, ROWS)                                                                  \
    ROWS(HKI_PY_RUN) hki_py_function table[] = {ROWS(HKI_PY_ROW){.run = NULL}}

extern hki_py_function hki_py_library_functions[], hki_py_bootstrap_functions[],
    hki_py_flight_functions[], hki_py_creation_functions[], hki_py_monitor_functions[],
    hki_py_xla_functions[];
/* Returns a capsule with the handler of XLA's custom calls. */
PyObject *hki_py_xla_handler(PyObject *module, PyObject *unused);

/* Takes a bool, and returns a list of all functions. With True they release the GIL. */
PyObject *hki_py_functions(PyObject *module, PyObject *releases_gil);
PyObject *hki_py_call_function(PyObject *self, PyObject *const *given, Py_ssize_t n,
                               PyObject *keywords);
/* Returns the address of an object's buffer. */
bool hki_py_address(PyObject *object, void **address);

#endif
