/* SPDX-License-Identifier: Apache-2.0 */
#include "inspect/python/stack.h"

#include "inspect/python/cpython.h"

#include <hocket/unstable/call_site.h>
#include <hocket/unstable/python.h>

#include <limits.h>
#include <stdio.h>
#include <unistd.h>

#define PACKAGES "-packages/"
#define INNER_FRAMES 12
#define OUTER_FRAMES 6
#define MAX_FRAMES 2000 /* bounds the time for which the program is held up */
#define FRAME_TEXT 200

typedef struct python_folder {
    _Atomic bool is_set;
    char path[PATH_MAX];
} python_folder;

typedef struct python_stack {
    hk_python_site site;
    bool is_site_complete;
    const char *activity;
    uint32_t n;
    char frames[INNER_FRAMES + OUTER_FRAMES][FRAME_TEXT]; /* the outer ones form a ring */
} python_stack;

static const char at_exit[] = "waiting for its threads to exit";
static python_folder standard_folder, hocket_folder, torch_folder;
static _Atomic uint64_t caller_id;

static void set_folder(python_folder *folder, const char *path)
{
    if (folder->is_set || !*path) return;
    snprintf(folder->path, sizeof folder->path, "%s", path);
    folder->is_set = true;
}

static bool is_in(const python_folder *folder, const char *path)
{
    return folder->is_set && strncmp(path, folder->path, strlen(folder->path)) == 0;
}

HK_API void hk_tool_python_folders(const char *standard, const char *hocket, const char *torch)
{
    set_folder(&standard_folder, standard);
    set_folder(&hocket_folder, hocket);
    set_folder(&torch_folder, torch);
}

HK_API hk_python_file hk_tool_python_file(const char *path)
{
    static const char *const skipped[] = {"-packages/torch/", "/typing_extensions.py",
                                          "/torchinductor_", "<eval_with_key>", "<frozen "};
    bool is_skipped = is_in(&hocket_folder, path) || is_in(&torch_folder, path);
    for (size_t i = 0; i < HKI_COUNT(skipped); i++)
        is_skipped |= strstr(path, skipped[i]) != NULL;
    if (is_skipped)
        return strstr(path, "/distributed_c10d.py") ? HK_PYTHON_C10D : HK_PYTHON_SKIPPED;
    if (strstr(path, PACKAGES)) return HK_PYTHON_PACKAGE;
    return is_in(&standard_folder, path) ? HK_PYTHON_SKIPPED : HK_PYTHON_USER;
}

static const char *after_last(const char *text, const char *part)
{
    for (const char *at; (at = strstr(text, part));)
        text = at + strlen(part);
    return text;
}

HK_API int hk_tool_python_site_add(hk_python_site *site, const char *path, int line,
                                   const char *function)
{
    const hk_python_file kind = hk_tool_python_file(path);
    const size_t n = strlen(site->line);
    if (kind == HK_PYTHON_C10D && !n)
        snprintf(site->function, sizeof site->function, "%s", function);
    if (kind == HK_PYTHON_USER || (kind == HK_PYTHON_PACKAGE && !n))
        snprintf(site->line + n, sizeof site->line - n, "%s%s:%d in %s", n ? ", from " : "",
                 after_last(path, kind == HK_PYTHON_USER ? "/" : PACKAGES), line, function);
    return kind != HK_PYTHON_USER;
}

static char *frame_text(python_stack *s, uint32_t i)
{
    return s->frames[i < INNER_FRAMES ? i : INNER_FRAMES + i % OUTER_FRAMES];
}

static void add_frame(python_stack *s, const char *path, int line, const char *function)
{
    const char *file = after_last(path, "/");
    snprintf(frame_text(s, s->n++), FRAME_TEXT, "%s:%d in %s", after_last(path, PACKAGES), line,
             function);
    /* Only multiprocessing's own command follows. It is all that remains during a clean-up. */
    s->is_site_complete |= strcmp(file, "spawn.py") == 0 && strcmp(function, "spawn_main") == 0;
    if (!s->is_site_complete)
        s->is_site_complete = !hk_tool_python_site_add(&s->site, path, line, function);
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
    void *key = py->PyUnicode_InternFromString(name);
    void *text = key ? py->PyObject_GetAttr(code, key) : NULL;
    void *bytes = text ? py->PyUnicode_AsEncodedString(text, NULL, "replace") : NULL;
    py->Py_DecRef(key);
    py->Py_DecRef(text);
    py->PyErr_Clear();
    return bytes;
}

/* Returns whether the thread is at a line to report. Nothing here releases the GIL. So the thread
 * keeps its frames, and no reference that is dropped here is the last one to them. */
static bool read_stack(const hki_cpython *py, void *thread, python_stack *s)
{
    *s = (python_stack){.activity = ""};
    for (void *frame = thread ? py->PyThreadState_GetFrame(thread) : NULL, *back; frame;
         frame = back) {
        void *code = py->PyFrame_GetCode(frame);
        void *path = encode_attribute(py, code, "co_filename");
        void *function = encode_attribute(py, code, "co_name");
        if (path && function)
            add_frame(s, py->PyBytes_AsString(path), py->PyFrame_GetLineNumber(frame),
                      py->PyBytes_AsString(function));
        back = s->n < MAX_FRAMES ? py->PyFrame_GetBack(frame) : NULL;
        py->Py_DecRef(path);
        py->Py_DecRef(function);
        py->Py_DecRef(code);
        py->Py_DecRef(frame);
    }
    py->PyErr_Clear();
    /* After an uncaught exception, such as Ctrl-C, the earlier stack says more. */
    if (!*s->site.line && s->activity == at_exit && !py->PySys_GetObject("last_value"))
        snprintf(s->site.line, sizeof s->site.line, "the end of the program");
    return *s->site.line;
}

/* Returns the kernel id of the thread whose stack it has read, or 0. Needs the GIL. */
static int read_caller_or_main(const hki_cpython *py, int caller, python_stack *s)
{
    void *caller_state = NULL, *main_state = NULL;
    for (void *thread = py->PyInterpreterState_ThreadHead(py->PyInterpreterState_Get()); thread;
         thread = py->PyThreadState_Next(thread)) {
        if (py->PyThreadState_GetID(thread) == caller_id) caller_state = thread;
        main_state = thread; /* the oldest comes last */
    }
    return read_stack(py, caller_state, s) ? caller : read_stack(py, main_state, s) ? getpid() : 0;
}

void hki_python_note_caller(void)
{
    const hki_cpython *py = hki_python();
    void *state = py ? py->PyGILState_GetThisThreadState() : NULL;
    if (state) caller_id = py->PyThreadState_GetID(state);
}

void hki_python_record_stack(void *own_state, int caller)
{
    const hki_cpython *py = hki_python();
    if (!py) return;
    python_stack s;
    py->PyEval_RestoreThread(own_state);
    /* Since 3.11, frame objects are created on demand. A collection would run finalizers here. */
    const bool had_gc = py->PyGC_Disable && py->PyGC_Disable();
    const int thread = read_caller_or_main(py, caller, &s);
    if (had_gc) py->PyGC_Enable();
    py->PyEval_SaveThread();
    if (!thread) return;

    char text[sizeof s.frames + sizeof "\n..."], *end = text;
    for (uint32_t i = 0; i < s.n; i++) {
        if (i == INNER_FRAMES && s.n > HKI_COUNT(s.frames)) {
            end = stpcpy(end, "\n...");
            i = s.n - OUTER_FRAMES;
        }
        end = stpcpy(stpcpy(end, i ? "\n" : ""), frame_text(&s, i));
    }
    hk_tool_monitor_stack(thread, s.activity, s.site.line, text);
}
