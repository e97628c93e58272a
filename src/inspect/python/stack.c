/* SPDX-License-Identifier: Apache-2.0 */
#include "inspect/python/stack.h"

#include "inspect/python/cpython.h"
#include "inspect/tool_monitor.h"
#include "os/os.h"

#include <stdio.h>
#include <unistd.h>

typedef struct python_stack {
    hk_python_site site;
    const char *activity;
} python_stack;

static const char at_exit[] = "waiting for its threads to exit";
static uint64_t recorded_key, recorded_since_ns; /* the GIL guards them */

static void add_frame(python_stack *s, const char *path, int line, const char *function)
{
    const char *slash = strrchr(path, '/'), *file = slash ? slash + 1 : path;
    hk_tool_python_site_add(&s->site, path, line, function);
    if (strcmp(file, "pdb.py") == 0) s->activity = "in the debugger";
    if (*s->activity) return;
    if (strcmp(file, "dataloader.py") == 0 && strstr(function, "_get_data"))
        s->activity = "waiting for a DataLoader worker";
    if (strcmp(file, "threading.py") == 0 && strcmp(function, "_shutdown") == 0)
        s->activity = at_exit;
}

/* Returns a new bytes object, or NULL. */
static void *encode_attribute(const hki_cpython *py, void *code, const char *name)
{
    void *text = hki_python_attribute(code, name);
    void *bytes = text ? py->PyUnicode_AsEncodedString(text, NULL, "replace") : NULL;
    py->Py_DecRef(text);
    py->PyErr_Clear();
    return bytes;
}

/* Returns whether the thread is at a line to report. Nothing here releases the GIL. So the thread
 * keeps its frames, and no reference that is dropped here is the last one to them. */
static bool read_stack(const hki_cpython *py, void *thread, python_stack *s)
{
    *s = (python_stack){.activity = ""};
    /* Since 3.11, frame objects are created on demand. A collection would run finalizers here. */
    const bool had_gc = py->PyGC_Disable && py->PyGC_Disable();
    for (void *frame = thread ? py->PyThreadState_GetFrame(thread) : NULL, *back; frame;
         frame = back) {
        void *code = py->PyFrame_GetCode(frame);
        void *path = encode_attribute(py, code, "co_filename");
        void *function = encode_attribute(py, code, "co_name");
        if (path && function)
            add_frame(s, py->PyBytes_AsString(path), py->PyFrame_GetLineNumber(frame),
                      py->PyBytes_AsString(function));
        back = s->site.is_complete ? NULL : py->PyFrame_GetBack(frame);
        py->Py_DecRef(path);
        py->Py_DecRef(function);
        py->Py_DecRef(code);
        py->Py_DecRef(frame);
    }
    py->PyErr_Clear();
    if (had_gc) py->PyGC_Enable();
    hk_tool_python_site_add(&s->site, NULL, 0, NULL);
    /* After an uncaught exception, such as Ctrl-C, the earlier stack says more. */
    if (!*s->site.line && s->activity == at_exit && !py->PySys_GetObject("last_value"))
        snprintf(s->site.line, sizeof s->site.line, "the end of the program");
    return *s->site.line;
}

/* Returns the kernel id of the thread whose stack it has read, or 0. Needs the GIL. */
static int read_caller_or_main(const hki_cpython *py, const hki_caller *caller, bool is_worker,
                               python_stack *s)
{
    void *caller_state = NULL, *main_state = NULL;
    for (void *thread = py->PyInterpreterState_ThreadHead(py->PyInterpreterState_Get()); thread;
         thread = py->PyThreadState_Next(thread)) {
        if (py->PyThreadState_GetID(thread) == caller->runtime_id) caller_state = thread;
        main_state = thread; /* the oldest comes last */
    }
    if (read_stack(py, caller_state, s)) return (int)caller->id;
    return (is_worker || (int)caller->id == getpid()) && read_stack(py, main_state, s) ? getpid()
                                                                                       : 0;
}

uint64_t hki_python_thread_id(void)
{
    const hki_cpython *py = hki_python();
    void *state = py ? py->PyGILState_GetThisThreadState() : NULL;
    return state ? py->PyThreadState_GetID(state) : 0;
}

void hki_python_record_stack(void *own_state, const hki_caller *caller, bool is_worker)
{
    const hki_cpython *py = hki_python();
    if (!py) return;
    python_stack s;
    py->PyEval_RestoreThread(own_state);
    const int thread = read_caller_or_main(py, caller, is_worker, &s);
    if (thread == getpid()) {
        if (recorded_key != s.site.stack.key) recorded_since_ns = hki_now_ns();
        recorded_key = s.site.stack.key;
    }
    hk_tool_python_check_interrupt(false);
    py->PyEval_SaveThread();
    if (thread) hki_monitor_sample(thread, is_worker, s.activity, s.site.line, &s.site.stack);
}

void hki_python_sample_live(void *own_state, const hki_caller *worker)
{
    const hki_cpython *py = hki_python();
    if (!py) return;
    python_stack s;
    py->PyEval_RestoreThread(own_state);
    const int thread = read_caller_or_main(py, worker, true, &s);
    py->PyEval_SaveThread();
    if (thread) hki_monitor_sample_live(s.activity, s.site.line);
}

static hk_python_site own_site(void)
{
    const hki_cpython *py = hki_python();
    python_stack s;
    read_stack(py, py->PyThreadState_Get(), &s);
    return s.site;
}

bool hki_python_is_in_program(void) { return own_site().is_in_program; }

uint64_t hki_python_stack_since_ns(void)
{
    return recorded_key && own_site().stack.key == recorded_key ? recorded_since_ns : hki_now_ns();
}

HK_API uint64_t hk_tool_python_stack_key(void)
{
    const hki_cpython *py = hki_python();
    if (!py) return 0;
    int (*place)(void *) = py->PyFrame_GetLasti ? py->PyFrame_GetLasti : py->PyFrame_GetLineNumber;
    uint64_t key = 1;
    for (void *frame = py->PyThreadState_GetFrame(py->PyThreadState_Get()), *back; frame;
         frame = back) {
        void *code = py->PyFrame_GetCode(frame);
        key = (key ^ key >> 29 ^ (uintptr_t)code ^ (uint64_t)place(frame) << 44) *
              0x9e3779b97f4a7c15;
        back = py->PyFrame_GetBack(frame);
        py->Py_DecRef(code);
        py->Py_DecRef(frame);
    }
    return key;
}
