/* SPDX-License-Identifier: Apache-2.0
 *
 * Notices that a Python program handles Ctrl-C, without a signal handler.
 *
 * A pending call runs when the main thread next calls a function or repeats a loop. If Ctrl-C ends
 * a blocking call, that is in an `except` or `finally` block, where the exception can be read. */
#include "inspect/python/cpython.h"
#include "inspect/python/stack.h"
#include "inspect/tool_monitor.h"
#include "os/os.h"

#define MAX_CONTEXTS 16 /* a program can make them form a cycle */

static _Atomic bool is_queued, has_error;

static void record_interrupt(uint64_t since_ns)
{
    hki_engine *e = hki_monitor_lock();
    if (!e) return;
    hki_history_interrupt(e->recorder.record, since_ns);
    hki_monitor_unlock(e);
}

HK_API void hk_tool_python_interrupt(void) { record_interrupt(hki_now_ns()); }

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

static int check_exception(void *unused)
{
    const hki_cpython *py = hki_python();
    is_queued = false;
    if (!py) return 0;
    const bool had_error = atomic_exchange(&has_error, false);
    void *type, *exception, *traceback;
    py->PyErr_GetExcInfo(&type, &exception, &traceback);
    const bool is_handling = py->PyErr_GivenExceptionMatches(exception, *py->PyExc_BaseException);
    py->Py_DecRef(type);
    py->Py_DecRef(traceback);
    if (had_error)
        record_error(is_handling
                         ? !py->PyErr_GivenExceptionMatches(exception, *py->PyExc_SystemExit)
                         : py->PySys_GetObject("last_value") || hki_python_is_in_program());
    if (!is_handling)
        py->Py_DecRef(exception);
    else if (follows_interrupt(py, exception))
        record_interrupt(hki_python_stack_since_ns());
    return 0;
}

HK_API void hk_tool_python_check_interrupt(int after_error)
{
    const hki_cpython *py = hki_python();
    if (after_error) has_error = true;
    if (py && !atomic_exchange(&is_queued, true) && py->Py_AddPendingCall(check_exception, NULL))
        is_queued = false;
}
