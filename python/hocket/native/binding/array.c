/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/array.h"

#include <stdlib.h>

#define NPY_WRITEABLE 0x400

/* The start of PyArrayObject_fields, which is the same in NumPy 1 and 2. Reading it is much faster
 * than the buffer protocol, which also lacks types such as datetime64. */
typedef struct ndarray_fields {
    void *data;
    int ndim;
    const ptrdiff_t *shape, *strides;
    PyObject *base, *dtype;
    int flags;
} ndarray_fields;

static hki_py_cache forms = {.hook = "form_of"}, dtypes = {.hook = "element_of_dtype"};
static int64_t formats[128]; /* the elements of the buffer protocol's one-letter formats, or 0 */

/* NULL strides are those of C order. */
static void set_layout(hki_py_array *a, void *data, int ndim, const ptrdiff_t *shape,
                       const ptrdiff_t *strides)
{
    bool is_dense = !((uintptr_t)data & (hki_dtype_size(a->element.dtype) - 1));
    size_t items = 1;
    for (int i = ndim - 1; i >= 0; i--) {
        const ptrdiff_t dense_stride = (ptrdiff_t)(items * a->element.bytes);
        a->shape[i] = shape[i];
        a->strides[i] = strides ? strides[i] : dense_stride;
        is_dense &= shape[i] == 1 || a->strides[i] == dense_stride;
        items *= (size_t)shape[i];
    }
    a->data = data;
    a->fields = NULL;
    a->ndim = ndim;
    a->items = items;
    a->is_dense = is_dense || !items;
}

/* Each describe_* returns whether the memory is writable, or -1 after an exception. */

static int describe_ndarray(hki_py_array *a, PyObject *object)
{
    const ndarray_fields *fields = hki_py_body(object);
    if ((a->element.bits = hki_py_cache_get(&dtypes, fields->dtype)) < 0) return -1;
    a->numpy_dtype = fields->dtype;
    set_layout(a, fields->data, fields->ndim, fields->shape, fields->strides);
    return (fields->flags & NPY_WRITEABLE) != 0;
}

static int describe_buffer(hki_py_array *a, Py_buffer *b)
{
    const char *format = b->format ? b->format : "B";
    const uint8_t letter = (uint8_t)*format;
    int64_t *known = letter && letter < HKI_COUNT(formats) && !format[1] ? &formats[letter] : NULL;
    if (known) a->element.bits = *known;
    if (!known || !*known || a->element.bytes != b->itemsize)
        a->element.bits = hki_py_take_number(
            HKI_PY_HOOK("element_of_format", "yn", format, b->itemsize));
    if (a->element.bits < 0) return -1;
    if (known) *known = a->element.bits;
    const ptrdiff_t one = 1;
    set_layout(a, b->buf, b->ndim ? b->ndim : 1, b->ndim ? b->shape : &one,
               b->ndim ? b->strides : NULL);
    return !b->readonly;
}

/* `view` is an _arrays.View, whose hook has checked that it is writable. */
static int describe_view(hki_py_array *a, PyObject *view)
{
    PyObject *data, *shape, *strides, *owner;
    if (!view ||
        !PyArg_ParseTuple(view, "KLOOO", &data, &a->element.bits, &shape, &strides, &owner))
        return -1;
    const int ndim = (int)hki_min((size_t)PyTuple_Size(shape), HKI_MAX_AXES);
    const bool has_strides = strides != Py_None;
    for (int i = 0; i < ndim; i++) {
        a->shape[i] = PyLong_AsLong(PyTuple_GetItem(shape, i));
        if (has_strides) a->strides[i] = PyLong_AsLong(PyTuple_GetItem(strides, i));
    }
    if (PyErr_Occurred()) return -1;
    set_layout(a, data, ndim, a->shape, has_strides ? a->strides : NULL);
    return 1;
}

void hki_py_describe_number(hki_py_array *a, hki_py_owner *owner, hki_py_form form)
{
    static const hki_py_element elements[] = {
        [HKI_PY_BOOL] = {.dtype = HK_U8, .kind = 'b', .bytes = 1},
        [HKI_PY_INT] = {.dtype = HK_I64, .kind = 'i', .bytes = 8},
        [HKI_PY_FLOAT] = {.dtype = HK_F64, .kind = 'f', .bytes = 8},
        [HKI_PY_COMPLEX] = {.dtype = HK_F64, .kind = 'c', .bytes = 16}};
    a->form = form;
    a->element = elements[form];
    a->numpy_dtype = NULL;
    set_layout(a, &owner->scalar, 0, NULL, NULL);
}

static bool read_number(hki_py_scalar *scalar, hki_py_form form, PyObject *object)
{
    if (form == HKI_PY_BOOL) {
        scalar->boolean = (uint8_t)PyObject_IsTrue(object);
    } else if (form == HKI_PY_INT) {
        scalar->integer = PyLong_AsLongLong(object);
        return scalar->integer != -1 || !PyErr_Occurred();
    } else if (form == HKI_PY_FLOAT) {
        scalar->parts[0] = PyFloat_AsDouble(object);
    } else {
        scalar->parts[0] = PyComplex_RealAsDouble(object);
        scalar->parts[1] = PyComplex_ImagAsDouble(object);
    }
    return true;
}

PyObject *hki_py_number(hki_py_form form, const void *data)
{
    const double *parts = data;
    return form == HKI_PY_BOOL    ? PyBool_FromLong(*(const uint8_t *)data)
           : form == HKI_PY_INT   ? PyLong_FromLongLong(*(const int64_t *)data)
           : form == HKI_PY_FLOAT ? PyFloat_FromDouble(parts[0])
                                  : PyComplex_FromDoubles(parts[0], parts[1]);
}

/* Calls a function of NumPy. `b` may be NULL. */
static PyObject *call_numpy(PyObject **function, const char *name, PyObject *a, PyObject *b)
{
    if (!*function) *function = HKI_PY_HOOK("imported", "ss", "numpy", name);
    return *function ? PyObject_CallFunctionObjArgs(*function, a, b, NULL) : NULL;
}

static int describe(hki_py_array *a, hki_py_owner *owner, PyObject *object, bool is_written,
                    hki_py_context context, const char *name)
{
    static PyObject *asarray;
    switch (a->form) {
    case HKI_PY_NDARRAY:
        return describe_ndarray(a, owner->object = hki_py_ref(object));
    case HKI_PY_NUMPY_SCALAR:
        owner->object = call_numpy(&asarray, "asarray", object, NULL);
        return owner->object && describe_ndarray(a, owner->object) >= 0 ? 0 : -1;
    case HKI_PY_BUFFER:
        if (PyObject_CheckBuffer(object) &&
            !PyObject_GetBuffer(object, &owner->buffer, PyBUF_RECORDS_RO))
            return describe_buffer(a, &owner->buffer);
        PyErr_Clear(); /* the hook explains it */
        __attribute__((fallthrough));
    case HKI_PY_SEQUENCE:
    case HKI_PY_OTHER:
        owner->object = HKI_PY_HOOK("view", "Oissi", object, context.rank, context.call, name,
                                    is_written);
        return describe_view(a, owner->object);
    default:
        hki_py_describe_number(a, owner, a->form);
        if (read_number(&owner->scalar, a->form, object)) return 0;
        hki_py_raise(hki_py_state.invalid, context,
                     "%s is an integer of more than 63 bits and a sign: use all_gather_object",
                     name);
        return -1;
    }
}

/* Returns whether an axis steps into the span of those with smaller strides. No slice does. */
static bool overlaps_itself(const hki_py_array *a)
{
    for (int i = 0; i < a->ndim; i++) {
        const ptrdiff_t stride = labs(a->strides[i]);
        ptrdiff_t span = a->element.bytes;
        for (int j = 0; j < a->ndim; j++)
            if (j != i && labs(a->strides[j]) <= stride)
                span += (a->shape[j] - 1) * labs(a->strides[j]);
        if (a->shape[i] > 1 && stride < span) return true;
    }
    return false;
}

/* The bytes between the fields of a view may be other fields. Those of a whole array are padding,
 * which is faster to move than to leave out. */
static bool find_fields(hki_py_array *a, PyObject *object)
{
    static hki_py_cache tables = {.hook = "fields_of_dtype"};
    for (const ndarray_fields *x = hki_py_body(object); a->form == HKI_PY_NDARRAY;) {
        if (x->dtype != a->numpy_dtype) break;
        if (!x->base) return true;
        if (Py_TYPE(x->base) != Py_TYPE(object)) break;
        x = hki_py_body(x->base);
    }
    const int64_t address = a->numpy_dtype ? hki_py_cache_get(&tables, a->numpy_dtype)
                                           : hki_py_take_number(HKI_PY_HOOK(
                                                 "fields_of", "OI", object, a->element.bytes));
    if (address < 0) return false;
    a->fields = (const hki_field *)(uintptr_t)address;
    a->is_dense &= !address || !a->items;
    return true;
}

int64_t hki_py_form_of(PyObject *object)
{
    return hki_py_cache_get(&forms, (PyObject *)Py_TYPE(object));
}

bool hki_py_describe(hki_py_array *a, hki_py_owner *owner, PyObject *object, bool is_written,
                     hki_py_context context, const char *name)
{
    const int64_t form = hki_py_form_of(object);
    if (form < 0) return false;
    a->form = (hki_py_form)form;
    a->numpy_dtype = NULL;
    const int is_writable = describe(a, owner, object, is_written, context, name);
    if (is_writable < 0) return false;
    if (HKI_UNLIKELY(a->element.kind == 'O'))
        return HKI_PY_INVALID(context,
                              "%s holds references to objects, which mean nothing to other ranks: "
                              "use a call such as broadcast_object",
                              name);
    if (HKI_UNLIKELY(a->element.kind == 'V') && !find_fields(a, object)) return false;
    if (!is_written) return true;
    if (is_writable)
        return HKI_LIKELY(a->is_dense) || !overlaps_itself(a) ||
               HKI_PY_INVALID(context, "%s has strides that overlap its elements: pass a copy",
                              name);
    Py_DecRef(HKI_PY_HOOK("refuse_output", "Oiss", object, context.rank, context.call, name));
    return false;
}

bool hki_py_label_of(hki_py_element e, hki_py_label *label)
{
    PyObject *opaque = e.kind == 'V' ? HKI_PY_HOOK("opaque_name", "L", e.bits) : NULL;
    if (e.kind == 'V' && !opaque) return false;
    const char *name = opaque          ? PyBytes_AsString(opaque)
                       : e.kind == 'b' ? "bool"
                       : e.kind != 'c' ? hk_dtype_name(e.dtype)
                       : e.bytes == 8  ? "complex64"
                                       : "complex128";
    *label = (hki_py_label){.element = e};
    memcpy(label->name, name, strnlen(name, sizeof label->name - 1));
    hki_py_clear(&opaque);
    return true;
}

void hki_py_owner_release(hki_py_owner *owner)
{
    if (owner->buffer.obj) PyBuffer_Release(&owner->buffer);
    hki_py_clear(&owner->object);
}

PyObject *hki_py_shape(const hki_py_array *a)
{
    PyObject *lengths = PyTuple_New(a->ndim);
    for (int i = 0; lengths && i < a->ndim; i++) {
        PyObject *length = PyLong_FromLongLong(a->shape[i]);
        if (!length || PyTuple_SetItem(lengths, i, length)) hki_py_clear(&lengths);
    }
    return lengths;
}

PyObject *hki_py_numpy_empty(PyObject *shape, PyObject *dtype)
{
    static PyObject *empty;
    return call_numpy(&empty, "empty", shape, dtype);
}

PyObject *hki_py_empty(const hki_py_array *like, PyObject *object)
{
    PyObject *shape = hki_py_shape(like);
    if (!shape) return NULL;
    PyObject *array = like->numpy_dtype ? hki_py_numpy_empty(shape, like->numpy_dtype)
                                        : HKI_PY_HOOK("empty", "OO", object, shape);
    Py_DecRef(shape);
    return array;
}
