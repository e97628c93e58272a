/* SPDX-License-Identifier: Apache-2.0 */
#include "inspect/python/cpython.h"

#include "os/library.h"

#include <dlfcn.h>
#include <pthread.h>

static hki_cpython api;
static bool is_found;

static void find_functions(void)
{
#define REQUIRED(result, name, ...) {&api.name, #name, false},
    const hki_function functions[] = {
        {&api.PyGC_Disable, "PyGC_Disable", true},
        {&api.PyGC_Enable, "PyGC_Enable", true},
        {&api.PyFrame_GetLasti, "PyFrame_GetLasti", true},
        {&api.PyCriticalSection_Begin, "PyCriticalSection_Begin", true},
        {&api.PyCriticalSection_End, "PyCriticalSection_End", true},
        {&api.PyExc_BaseException, "PyExc_BaseException", false},
        {&api.PyExc_KeyboardInterrupt, "PyExc_KeyboardInterrupt", false},
        {&api.PyExc_SystemExit, "PyExc_SystemExit", false},
        {&api.PyExc_TypeError, "PyExc_TypeError", false},
        {&api.none, "_Py_NoneStruct", false},
        HKI_CPYTHON_FUNCTIONS(REQUIRED)};
    is_found = hki_library_functions(RTLD_DEFAULT, functions, HKI_COUNT(functions));
}

const hki_cpython *hki_python(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, find_functions);
    return is_found && api.Py_IsInitialized() ? &api : NULL;
}

void *hki_python_attribute(void *object, const char *name)
{
    void *key = api.PyUnicode_InternFromString(name);
    void *value = key ? api.PyObject_GenericGetAttr(object, key) : NULL;
    api.Py_DecRef(key);
    api.PyErr_Clear();
    return value;
}
