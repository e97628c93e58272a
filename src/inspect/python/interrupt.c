/* SPDX-License-Identifier: Apache-2.0
 *
 * Notices that a Python program handles SIGINT or SIGTERM, without a handler of our own.
 *
 * A pending call runs when the main thread next calls a function or repeats a loop. If a signal
 * ends a blocking call, that is in its handler, or in a block that handles the KeyboardInterrupt.
 */
#include "inspect/python/cpython.h"
#include "inspect/python/stack.h"
#include "inspect/tool_monitor.h"
#include "os/os.h"

#include <signal.h>

#define MAX_CONTEXTS 16 /* a program can make them form a cycle */

static _Atomic bool is_queued, has_error;

static void record_interrupt(int signal, uint64_t since_ns)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_history_interrupt(e->recorder.record, signal, since_ns);
    hki_monitor_unlock(e);
}

HK_API void hk_tool_python_interrupt(void) { record_interrupt(SIGINT, hki_now_ns()); }

/* Takes over the reference. */
static bool follows_interrupt(const hki_cpython *py, void *exception)
{
    bool is_found = false;
    for (int i = 0; exception && !is_found && i < MAX_CONTEXTS; i++) {
        is_found = py->PyErr_GivenExceptionMatches(exception, *py->PyExc_KeyboardInterrupt);
        void *context = py->PyException_GetContext(exception);
        py->Py_DecRef(exception);
        exception = context;
    }
    py->Py_DecRef(exception);
    return is_found;
}

/* Returns a new reference to the code of a signal's handler, or to another object, or NULL. Looks
 * through functools.partial, callable objects and methods. */
static void *handler_code(const hki_cpython *py, int signal)
{
    static const char *const names[] = {"func",     "__func__", "__code__",
                                        "__call__", "__func__", "__code__"};
    void *modules = py->PySys_GetObject("modules");
    void *module = modules ? py->PyDict_GetItemString(modules, "_signal") : NULL;
    void *found = module ? py->PyObject_CallMethod(module, "getsignal", "i", signal) : NULL;
    for (size_t i = 0; found && i < HKI_COUNT(names); i++) {
        void *inner = hki_python_attribute(found, names[i]);
        if (!inner) continue;
        py->Py_DecRef(found);
        found = inner;
    }
    py->PyErr_Clear();
    return found;
}

/* Only a signal passes a handler its caller's frame. The program may also call it, to clean up. */
static bool has_argument(const hki_cpython *py, void *frame, void *wanted)
{
    void *locals = hki_python_attribute(frame, "f_locals");
    void *values = locals ? py->PyMapping_Values(locals) : NULL, *value;
    bool is_found = false;
    for (ptrdiff_t i = 0; values && !is_found && (value = py->PyList_GetItem(values, i)); i++) {
        is_found = value == wanted || py->PyTuple_GetItem(value, 1) == wanted; /* *args */
        py->PyErr_Clear();
    }
    py->PyErr_Clear();
    py->Py_DecRef(values);
    py->Py_DecRef(locals);
    return is_found;
}

static bool is_in_handler(const hki_cpython *py, int signal)
{
    void *handler = handler_code(py, signal);
    bool is_found = false;
    for (void *frame = py->PyThreadState_GetFrame(py->PyThreadState_Get()), *back; frame;
         frame = back) {
        void *code = py->PyFrame_GetCode(frame);
        back = py->PyFrame_GetBack(frame);
        is_found |= code == handler && back && has_argument(py, frame, back);
        py->Py_DecRef(code);
        py->Py_DecRef(frame);
    }
    py->Py_DecRef(handler);
    py->PyErr_Clear();
    return is_found;
}

/* Before Python 3.11, a pending call can run as an exception enters its handler, while the frame is
 * still at the line that raised it. That stack is not yet one of the clean-up. */
static bool is_at_raising_line(const hki_cpython *py, void *traceback)
{
    if (!traceback) return false;
    void *frame = py->PyThreadState_GetFrame(py->PyThreadState_Get());
    void *raising = hki_python_attribute(traceback, "tb_frame");
    void *line = hki_python_attribute(traceback, "tb_lineno");
    const bool is_same = frame && frame == raising && line &&
                         py->PyLong_AsLong(line) == py->PyFrame_GetLineNumber(frame);
    py->PyErr_Clear();
    py->Py_DecRef(line);
    py->Py_DecRef(raising);
    py->Py_DecRef(frame);
    return is_same;
}

static void record_error(bool is_raised)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_flight_record *record = e->recorder.record;
    if (record->header.failure.status && !record->header.exited &&
        record->history.error != HK_FLIGHT_RAISED)
        record->history.error = is_raised ? HK_FLIGHT_RAISED : HK_FLIGHT_DROPPED;
    hki_monitor_unlock(e);
}

static int check_main_thread(void *unused)
{
    const hki_cpython *py = hki_python();
    is_queued = false;
    if (!py) return 0;
    const bool had_error = atomic_exchange(&has_error, false);
    void *type, *exception, *traceback;
    py->PyErr_GetExcInfo(&type, &exception, &traceback);
    const bool is_handling = py->PyErr_GivenExceptionMatches(exception, *py->PyExc_BaseException);
    const bool is_new = is_handling && is_at_raising_line(py, traceback);
    py->Py_DecRef(type);
    py->Py_DecRef(traceback);
    const bool is_exit = py->PyErr_GivenExceptionMatches(exception, *py->PyExc_SystemExit);
    if (!is_handling) py->Py_DecRef(exception);
    int signal = is_handling && follows_interrupt(py, exception) ? SIGINT : 0;
    /* SIGTERM comes first if one function handles both, since it may only follow from a crash. */
    if (!signal && is_in_handler(py, SIGTERM)) signal = SIGTERM;
    if (!signal && is_in_handler(py, SIGINT)) signal = SIGINT;
    if (signal) record_interrupt(signal, is_new ? hki_now_ns() : hki_python_stack_since_ns());
    if (had_error)
        record_error(
            !signal && !is_exit &&
            (is_handling || py->PySys_GetObject("last_value") || hki_python_is_in_program()));
    return 0;
}

HK_API void hk_tool_python_check_interrupt(int after_error)
{
    const hki_cpython *py = hki_python();
    if (after_error) has_error = true;
    if (py && !atomic_exchange(&is_queued, true) && py->Py_AddPendingCall(check_main_thread, NULL))
        is_queued = false;
}
