/* SPDX-License-Identifier: Apache-2.0
 * Parses the arguments of each method, and passes the call on. */
#include "binding/methods.h"

#include "comm/comm.h"
#include "binding/objects.h"
#include "binding/vectors.h"

#define BIT(parameter) (1U << P_##parameter)

typedef struct method_spec {
    const char *name;
    PyObject *(*run)(hki_py_call *);
    int operation, peer; /* see hki_py_call */
    int required;
    hki_py_parameter positional[5];
    uint32_t keywords; /* besides those and the timeout */
} method_spec;

static PyObject *interned_names[P_COUNT];

static hki_py_parameter find_parameter(PyObject *name)
{
    for (hki_py_parameter p = 1; p < P_COUNT; p++)
        if (interned_names[p] == name) return p;
    for (hki_py_parameter p = 1; p < P_COUNT; p++)
        if (!PyUnicode_CompareWithASCIIString(name, hki_py_parameter_names[p])) return p;
    return P_END;
}

static bool parse(hki_py_call *c, const method_spec *spec, PyObject *const *given, ptrdiff_t n,
                  PyObject *keywords)
{
    PyObject *const error = PyExc_TypeError;
    uint32_t allowed = spec->keywords | BIT(TIMEOUT);
    ptrdiff_t most = 0;
    for (; spec->positional[most]; most++) {
        allowed |= 1U << spec->positional[most];
        if (most < n) c->arguments[spec->positional[most]] = given[most];
    }
    if (n > most)
        return hki_py_raise(error, c->context, "it takes at most %zd positional arguments", most),
               false;
    for (ptrdiff_t i = 0, count = keywords ? PyTuple_Size(keywords) : 0; i < count; i++) {
        PyObject *name = PyTuple_GetItem(keywords, i);
        const hki_py_parameter p = find_parameter(name);
        if (!(allowed & 1U << p) || c->arguments[p])
            return hki_py_raise(error, c->context, "unexpected or repeated argument %R", name),
                   false;
        c->arguments[p] = given[n + i];
    }
    for (ptrdiff_t i = n; i < spec->required; i++)
        if (!c->arguments[spec->positional[i]])
            return hki_py_raise(error, c->context, "the argument %s is missing",
                                hki_py_parameter_names[spec->positional[i]]),
                   false;
    return true;
}

static bool is_handling_exception(void)
{
    PyObject *type, *exception, *traceback;
    PyErr_GetExcInfo(&type, &exception, &traceback);
    const bool is = exception && exception != Py_None;
    hki_py_clear(&type);
    hki_py_clear(&exception);
    hki_py_clear(&traceback);
    return is;
}

/* It records an exception in flight, and also waits for the collectives that Ctrl-C has left. */
static PyObject *barrier(hki_py_call *c)
{
    const hki_py_queue *q = c->queue;
    if (!is_handling_exception() && !q->interrupted && !PyDict_Size(q->requests))
        return hki_py_run(c);
    PyObject *earlier = PyObject_CallMethod(q->handle, "before_barrier", "i", c->blocks);
    PyObject *result = earlier ? hki_py_run(c) : NULL;
    PyObject *timeout = c->arguments[P_TIMEOUT] ? c->arguments[P_TIMEOUT] : Py_None;
    if (result && !hki_py_drop(HKI_PY_HOOK("wait_all", "OO", earlier, timeout)))
        hki_py_clear(&result);
    Py_DecRef(earlier);
    return result;
}

static PyObject *call_method(const method_spec *spec, PyObject *self, PyObject *const *given,
                             ptrdiff_t n, PyObject *keywords)
{
    static const hki_py_call blank; /* copying it is faster than zeroing */
    HKI_PY_GUARD;
    PyObject *queue = *(PyObject **)hki_py_body(self);
    if (!queue) return PyErr_Format(hki_py_state.invalid, "this Comm is not initialized");
    hki_py_queue *q = hki_py_body(queue);
    hki_py_call c = blank;
    c.queue = q;
    c.context = (hki_py_context){q->rank, spec->name};
    c.operation = spec->operation;
    c.peer = spec->peer;
    if (!parse(&c, spec, given, n, keywords)) return NULL;
    PyObject *async_op = c.arguments[P_ASYNC_OP];
    const int is_async = async_op ? PyObject_IsTrue(async_op) : 0;
    if (is_async < 0) return NULL;
    c.blocks = !is_async;
    c.is_first = true;
    PyObject *error[3] = {0};
    c.error = error;
    PyObject *result = spec->run(&c);
    /* A call of several operations cannot resume, and its rest would match the next call. */
    if (HKI_UNLIKELY(!result) && c.has_issued && !(spec->keywords & BIT(ASYNC_OP)) && q->is_open &&
        !hki_is_broken(&q->comm->tasks))
        hk_comm_abort(q->comm);
    if (HKI_LIKELY(!*error)) return result;
    Py_DecRef(result);
    PyErr_Restore(error[0], error[1], error[2]);
    return NULL;
}

#define ASYNC BIT(ASYNC_OP)
#define ASYNC_OUT (BIT(ASYNC_OP) | BIT(OUT))
/* The fields of each method_spec. */
// clang-format off
#define METHODS(X)                                                                                 \
    X(all_reduce, hki_py_run, HK_ALL_REDUCE, 0, 1, {P_ARRAY, P_OP},                                \
      ASYNC_OUT | BIT(WIRE) | BIT(RESIDUAL))                                                       \
    X(all_gather, hki_py_run, HK_ALL_GATHER, 0, 1, {P_ARRAY}, ASYNC_OUT)                           \
    X(reduce_scatter, hki_py_run, HK_REDUCE_SCATTER, 0, 1, {P_ARRAY, P_OP}, ASYNC_OUT | BIT(WIRE)) \
    X(broadcast, hki_py_run, HK_BROADCAST, 0, 1, {P_ARRAY, P_ROOT}, ASYNC)                         \
    X(reduce, hki_py_run, HK_REDUCE, 0, 1, {P_ARRAY, P_ROOT, P_OP}, ASYNC_OUT | BIT(WIRE))         \
    X(gather, hki_py_run, HK_GATHER, 0, 1, {P_ARRAY, P_ROOT}, ASYNC_OUT)                           \
    X(scatter, hki_py_run, HK_SCATTER, 0, 0, {P_ARRAY, P_ROOT}, ASYNC_OUT)                         \
    X(all_to_all, hki_py_run, HK_ALL_TO_ALL, 0, 1, {P_ARRAY}, ASYNC_OUT)                           \
    X(scan, hki_py_run, HKI_PY_SCAN, 0, 1, {P_ARRAY, P_OP}, ASYNC_OUT)                             \
    X(exscan, hki_py_run, HKI_PY_EXSCAN, 0, 1, {P_ARRAY, P_OP}, ASYNC_OUT)                         \
    X(barrier, barrier, HK_BARRIER, 0, 0, {P_END}, ASYNC)                                          \
    X(send, hki_py_run, HKI_PY_SEND, 0, 2, {P_ARRAY, P_PEER, P_TAG}, ASYNC)                        \
    X(recv, hki_py_run, HKI_PY_RECV, HK_ANY_SOURCE, 1, {P_ARRAY, P_PEER, P_TAG}, ASYNC)            \
    X(sendrecv, hki_py_run, HKI_PY_SENDRECV, HK_ANY_SOURCE, 2, {P_ARRAY, P_DEST, P_SOURCE, P_TAG}, \
      ASYNC_OUT | BIT(RECV_TAG))                                                                   \
    X(all_gather_v, hki_py_gather_v, HK_ALL_GATHER, -1, 1, {P_ARRAY}, BIT(OUT))                    \
    X(gather_v, hki_py_gather_v, HK_GATHER, 0, 1, {P_ARRAY, P_ROOT}, BIT(OUT))                     \
    X(scatter_v, hki_py_scatter_v, 0, 0, 0, {P_ARRAYS, P_ROOT}, BIT(OUT))                          \
    X(all_to_all_v, hki_py_all_to_all_v, 0, 0, 1, {P_ARRAYS}, 0)                                   \
    X(broadcast_object, hki_py_broadcast_object, 0, 0, 0, {P_OBJ, P_ROOT}, 0)                      \
    X(all_gather_object, hki_py_gather_object, HK_ALL_GATHER, 0, 1, {P_OBJ}, 0)                    \
    X(gather_object, hki_py_gather_object, HK_GATHER, 0, 1, {P_OBJ, P_ROOT}, 0)                    \
    X(scatter_object, hki_py_scatter_object, 0, 0, 0, {P_OBJECTS, P_ROOT}, 0)                      \
    X(send_object, hki_py_send_object, 0, 0, 2, {P_OBJ, P_PEER, P_TAG}, ASYNC)                     \
    X(recv_object, hki_py_recv_object, HKI_PY_RECV, HK_ANY_SOURCE, 0, {P_PEER, P_TAG},             \
      BIT(RETURN_SOURCE))
// clang-format on

#define DEFINE_METHOD(name, ...)                                                                   \
    static PyObject *method_##name(PyObject *self, PyObject *const *given, ptrdiff_t n,            \
                                   PyObject *keywords)                                             \
    {                                                                                              \
        static const method_spec spec = {#name, __VA_ARGS__};                                      \
        return call_method(&spec, self, given, n, keywords);                                       \
    }
METHODS(DEFINE_METHOD)

PyObject *hki_py_method_new(PyObject *module, PyObject *arguments)
{
#define LIST_METHOD(function, ...) HKI_PY_FAST_METHOD(#function, method_##function),
    static PyMethodDef methods[] = {METHODS(LIST_METHOD)};
    HKI_PY_GUARD;
    PyObject *type;
    const char *name, *doc;
    if (!PyArg_ParseTuple(arguments, "Oss", &type, &name, &doc)) return NULL;
    for (hki_py_parameter p = 1; p < P_COUNT; p++)
        if (!interned_names[p] &&
            !(interned_names[p] = PyUnicode_InternFromString(hki_py_parameter_names[p])))
            return NULL;
    for (PyMethodDef *m = methods; m < methods + HKI_COUNT(methods); m++) {
        if (strcmp(m->ml_name, name) != 0) continue;
        m->ml_doc = doc;
        Py_IncRef(arguments); /* keeps the docstring for good */
        return PyDescr_NewMethod((PyTypeObject *)type, m);
    }
    return PyErr_Format(PyExc_TypeError, "the library has no method %s", name);
}
