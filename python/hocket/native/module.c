/* SPDX-License-Identifier: Apache-2.0
 * The extension module hocket._binding, through which Python reaches the library. */
#include "api/call_site.h"
#include "binding/methods.h"
#include "binding/work.h"
#include "functions.h"
#include "monitor/stack.h"
#include "train/replacement.h"

static PyObject *address(PyObject *module, PyObject *object)
{
    void *at;
    return hki_py_address(object, &at) ? PyLong_FromVoidPtr(at) : NULL;
}

/* Takes the module hocket._native. It must precede the functions of binding/. */
static PyObject *set_hooks(PyObject *module, PyObject *hooks)
{
    hki_py_runtime *s = &hki_py_state;
    s->hooks = hki_py_ref(hooks);
    PyObject *errors = HKI_PY_HOOK("error_types", NULL); /* kept for good */
    if (!errors || !PyArg_ParseTuple(errors, "OOO", &s->invalid, &s->unsupported, &s->mismatch))
        return NULL;
    return hki_py_ref(Py_None);
}

PyMODINIT_FUNC PyInit__binding(void);
PyMODINIT_FUNC PyInit__binding(void)
{
    static PyMethodDef methods[] = {{"functions", hki_py_functions, METH_O, NULL},
                                    {"address", address, METH_O, NULL},
                                    {"set_hooks", set_hooks, METH_O, NULL},
                                    {"method", hki_py_method_new, METH_VARARGS, NULL},
                                    {"queue", hki_py_queue_new, METH_VARARGS, NULL},
                                    {"wait_all", hki_py_wait_all, METH_VARARGS, NULL},
                                    {"wait_any", hki_py_wait_any, METH_VARARGS, NULL},
                                    {"gc_callback", hki_python_gc_callback, METH_VARARGS, NULL},
                                    {"xla_handler", hki_py_xla_handler, METH_NOARGS, NULL},
                                    {0}};
    static PyModuleDef definition = {PyModuleDef_HEAD_INIT, .m_name = "hocket._binding",
                                     .m_size = -1, .m_methods = methods};
    hki_runtime_thread_id = hki_python_thread_id;
    PyObject *module = hki_py_work_init() ? PyModule_Create(&definition) : NULL;
    if (!module || PyModule_AddIntConstant(module, "SITE_BYTES", sizeof(hk_call_site)) ||
        PyModule_AddIntConstant(module, "SITE_LINE_OFFSET", offsetof(hk_call_site, line)) ||
        PyModule_AddIntConstant(module, "REPLACEMENT_BYTES", sizeof(hki_replacement)))
        return NULL;
#ifdef Py_GIL_DISABLED
    PyUnstable_Module_SetGIL(module, Py_MOD_GIL_NOT_USED);
#endif
    return module;
}
