/* SPDX-License-Identifier: Apache-2.0 */
#include "monitor/stack.h"

#include "monitor/evidence.h"
#include "os/os.h"

#include <stdio.h>
#include <unistd.h>

typedef struct python_stack {
    hk_call_site site;
    const char *activity;
} python_stack;

static const char at_exit[] = "waiting for its threads to exit";
static uint64_t recorded_key, recorded_since_ns; /* the GIL guards them */

static void add_frame(python_stack *s, const char *path, int line, const char *function)
{
    const char *slash = strrchr(path, '/'), *file = slash ? slash + 1 : path;
    hk_python_site_add(&s->site, path, line, function);
    if (strcmp(file, "pdb.py") == 0) s->activity = "in the debugger";
    if (*s->activity) return;
    if (strcmp(file, "dataloader.py") == 0 && strstr(function, "_get_data"))
        s->activity = "waiting for a DataLoader worker";
    if (strcmp(file, "threading.py") == 0 && strcmp(function, "_shutdown") == 0)
        s->activity = at_exit;
}

/* Returns a new bytes object, or NULL. */
static PyObject *encode_attribute(PyObject *code, const char *name)
{
    PyObject *text = hki_py_attribute(code, name);
    PyObject *bytes = text ? PyUnicode_AsEncodedString(text, NULL, "replace") : NULL;
    Py_DecRef(text);
    PyErr_Clear();
    return bytes;
}

/* Returns whether the thread is at a line to report. Nothing here releases the GIL. So the thread
 * keeps its frames, and no reference that is dropped here is the last one to them. */
static bool read_stack(PyThreadState *thread, python_stack *s)
{
    *s = (python_stack){.activity = ""};
    /* Since 3.11, frame objects are created on demand. A collection would run finalizers here. */
    const bool had_gc = PyGC_Disable && PyGC_Disable();
    for (PyFrameObject *frame = thread ? PyThreadState_GetFrame(thread) : NULL, *back; frame;
         frame = back) {
        PyObject *code = (PyObject *)PyFrame_GetCode(frame);
        PyObject *path = encode_attribute(code, "co_filename");
        PyObject *function = encode_attribute(code, "co_name");
        if (path && function)
            add_frame(s, PyBytes_AsString(path), PyFrame_GetLineNumber(frame),
                      PyBytes_AsString(function));
        back = s->site.is_complete ? NULL : PyFrame_GetBack(frame);
        Py_DecRef(path);
        Py_DecRef(function);
        Py_DecRef(code);
        Py_DecRef((PyObject *)frame);
    }
    PyErr_Clear();
    if (had_gc) PyGC_Enable();
    hk_python_site_add(&s->site, NULL, 0, NULL);
    /* After an uncaught exception, such as Ctrl-C, the earlier stack says more. */
    if (!*s->site.line && s->activity == at_exit && !PySys_GetObject("last_value"))
        snprintf(s->site.line, sizeof s->site.line, "the end of the program");
    return *s->site.line;
}

/* Returns the kernel id of the thread whose stack it has read, or 0. Needs the GIL. */
static int read_caller_or_main(const hki_caller *caller, bool is_worker, python_stack *s)
{
    PyThreadState *caller_state = NULL, *main_state = NULL;
    for (PyThreadState *thread = PyInterpreterState_ThreadHead(PyInterpreterState_Get()); thread;
         thread = PyThreadState_Next(thread)) {
        if (PyThreadState_GetID(thread) == caller->runtime_id) caller_state = thread;
        main_state = thread; /* the oldest comes last */
    }
    if (read_stack(caller_state, s)) return (int)caller->id;
    return (is_worker || (int)caller->id == getpid()) && read_stack(main_state, s) ? getpid() : 0;
}

uint64_t hki_python_thread_id(void)
{
    PyThreadState *state = Py_IsInitialized() ? PyGILState_GetThisThreadState() : NULL;
    return state ? PyThreadState_GetID(state) : 0;
}

void hki_python_record_stack(PyThreadState *own_state, const hki_caller *caller, bool is_worker)
{
    if (!Py_IsInitialized()) return;
    python_stack s;
    PyEval_RestoreThread(own_state);
    const int thread = read_caller_or_main(caller, is_worker, &s);
    if (thread == getpid()) {
        if (recorded_key != s.site.stack.key) recorded_since_ns = hki_now_ns();
        recorded_key = s.site.stack.key;
    }
    hk_python_check_interrupt(false);
    PyEval_SaveThread();
    if (thread) hki_monitor_sample(thread, is_worker, s.activity, s.site.line, &s.site.stack);
}

void hki_python_sample_live(PyThreadState *own_state, const hki_caller *worker)
{
    if (!Py_IsInitialized()) return;
    python_stack s;
    PyEval_RestoreThread(own_state);
    const int thread = read_caller_or_main(worker, true, &s);
    PyEval_SaveThread();
    if (thread) hki_monitor_sample_live(s.activity, s.site.line);
}

static hk_call_site own_site(void)
{
    python_stack s;
    read_stack(PyThreadState_Get(), &s);
    return s.site;
}

bool hki_python_is_in_program(void) { return own_site().is_in_program; }

uint64_t hki_python_stack_since_ns(void)
{
    return recorded_key && own_site().stack.key == recorded_key ? recorded_since_ns : hki_now_ns();
}

uint64_t hki_python_stack_key(void)
{
    if (!Py_IsInitialized()) return 0;
    int (*place)(PyFrameObject *) = PyFrame_GetLasti ? PyFrame_GetLasti : PyFrame_GetLineNumber;
    uint64_t key = 1;
    for (PyFrameObject *frame = PyThreadState_GetFrame(PyThreadState_Get()), *back; frame;
         frame = back) {
        PyObject *code = (PyObject *)PyFrame_GetCode(frame);
        key = (key ^ key >> 29 ^ (uintptr_t)code ^ (uint64_t)place(frame) << 44) *
              0x9e3779b97f4a7c15;
        back = PyFrame_GetBack(frame);
        Py_DecRef(code);
        Py_DecRef((PyObject *)frame);
    }
    return key;
}
