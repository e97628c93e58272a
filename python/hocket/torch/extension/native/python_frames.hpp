// SPDX-License-Identifier: Apache-2.0
// Reads the calling thread's Python frames without the GIL. Their layout is private to CPython, so
// there are none on a release after 3.15, or on a free-threaded one.
#pragma once

#include <Python.h>
#if PY_MINOR_VERSION < 11
#include <frameobject.h>
#elif PY_MINOR_VERSION == 11
#include <internal/pycore_frame.h>
#endif

#include <string>

namespace hocket {

struct PythonFrame {
    PyCodeObject *code;
    int offset; // of the current instruction, in bytes

    std::string path() const { return utf8(code->co_filename); }
    std::string function() const { return utf8(code->co_name); }
    int line() const { return PyCode_Addr2Line(code, offset); }
    // Other code may get the same address later, but hardly the same name and line too.
    uint64_t key() const
    {
        const auto *path = static_cast<const char *>(PyUnicode_DATA(code->co_filename));
        const Py_ssize_t length = PyUnicode_GET_LENGTH(code->co_filename);
        uint64_t end = 0;
        if (length >= 8) memcpy(&end, path + length - 8, sizeof end);
        return reinterpret_cast<uint64_t>(code) + end * 0xff51afd7ed558ccd +
               (static_cast<uint64_t>(offset) << 32) +
               (static_cast<uint64_t>(code->co_firstlineno) << 48);
    }

    // Python's own conversion allocates, and so needs the GIL.
    static std::string utf8(PyObject *text)
    {
        std::string out;
        for (Py_ssize_t i = 0; i < PyUnicode_GET_LENGTH(text); i++) {
            const Py_UCS4 c = PyUnicode_READ_CHAR(text, i);
            int rest = (c >= 0x80) + (c >= 0x800) + (c >= 0x10000);
            out += static_cast<char>((rest ? 0xff80 >> rest : 0) | c >> 6 * rest);
            while (rest--)
                out += static_cast<char>(0x80 | (c >> 6 * rest & 0x3f));
        }
        return out;
    }
};

// Calls `visit(PythonFrame)` from the innermost frame on, while it returns true.
template <class Visit> void visit_python_frames([[maybe_unused]] Visit visit)
{
    const PyThreadState *thread = Py_IsInitialized() ? PyGILState_GetThisThreadState() : nullptr;
    if (!thread) return;
#if PY_MINOR_VERSION < 11
    for (const PyFrameObject *f = thread->frame; f; f = f->f_back)
        if (!visit(PythonFrame{f->f_code, f->f_lasti * (PY_MINOR_VERSION == 10 ? 2 : 1)})) return;
#elif PY_MINOR_VERSION == 11
    for (const _PyInterpreterFrame *f = thread->cframe->current_frame; f; f = f->previous)
        if (!visit(PythonFrame{f->f_code, 2 * _PyInterpreterFrame_LASTI(f)})) return;
#elif PY_MINOR_VERSION <= 15 && !defined Py_GIL_DISABLED
    struct {                  // the start of a frame, whose header is not valid C++
        uintptr_t executable; // with flags in its lowest bits
        _PyInterpreterFrame *previous;
    } start;
#if PY_MINOR_VERSION == 12
    _PyInterpreterFrame *f = thread->cframe->current_frame;
#else
    _PyInterpreterFrame *f = thread->current_frame;
#endif
    for (; f; f = start.previous) {
        memcpy(&start, f, sizeof start);
        auto *code = reinterpret_cast<PyCodeObject *>(start.executable & ~uintptr_t{3});
        if (!code || !PyCode_Check(code)) continue;
        if (!visit(PythonFrame{code, PyUnstable_InterpreterFrame_GetLasti(f)})) return;
    }
#endif
}

} // namespace hocket
