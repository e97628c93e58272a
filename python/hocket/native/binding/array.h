/* SPDX-License-Identifier: Apache-2.0
 * Finds the memory of an argument: a NumPy array, a buffer, a scalar, or what a hook describes. */
#ifndef HKI_BINDING_ARRAY_H
#define HKI_BINDING_ARRAY_H

#include "runtime.h"
#include "base/strided.h"

/* An element type, as _arrays.element packs it. */
typedef union hki_py_element {
    int64_t bits;
    struct {
        uint8_t dtype; /* hk_dtype; a complex number is two */
        char kind;     /* NumPy's. 'V' is any that can only be moved, as bytes; 'O' has pointers */
        uint16_t hash; /* tells those of kind 'V' apart */
        uint32_t bytes;
    };
} hki_py_element;

/* An element type as other ranks see it. Only `element` is compared. */
typedef struct hki_py_label {
    hki_py_element element;
    char name[32]; /* may be cut off. A peer's may lack the NUL */
} hki_py_label;

bool hki_py_label_of(hki_py_element, hki_py_label *);

/* In the order of _arrays.Form. */
typedef enum hki_py_form {
    HKI_PY_OTHER,
    HKI_PY_SEQUENCE,
    HKI_PY_NDARRAY,
    HKI_PY_NUMPY_SCALAR,
    HKI_PY_BUFFER,
    HKI_PY_BOOL,
    HKI_PY_INT,
    HKI_PY_FLOAT,
    HKI_PY_COMPLEX
} hki_py_form;

typedef union hki_py_scalar {
    uint8_t boolean;
    int64_t integer, halves[2];
    double parts[2];
} hki_py_scalar;

/* Keeps memory in place. It starts as zeros, and must not move. */
typedef struct hki_py_owner {
    PyObject *object;
    Py_buffer buffer;
    hki_py_scalar scalar;
} hki_py_owner;

/* Valid during one call. */
typedef struct hki_py_array {
    hki_py_form form;
    hki_py_element element;
    void *data;
    PyObject *numpy_dtype;   /* borrowed; NULL for other forms */
    const hki_field *fields; /* NULL, or the only bytes of an item that are the array's */
    size_t items;
    bool is_dense; /* in C order, aligned, and without such fields */
    int ndim;
    ptrdiff_t shape[HKI_MAX_AXES + 1], strides[HKI_MAX_AXES];
} hki_py_array;

/* Returns an hki_py_form, or -1 after an exception. */
int64_t hki_py_form_of(PyObject *object);
/* `name` is that of the argument. Release the owner after a failure too. */
bool hki_py_describe(hki_py_array *, hki_py_owner *, PyObject *object, bool is_written,
                     hki_py_context, const char *name);
void hki_py_owner_release(hki_py_owner *);
/* Returns a new array of the shape of `like`, and the library and element type of `object`. */
PyObject *hki_py_empty(const hki_py_array *like, PyObject *object);
PyObject *hki_py_numpy_empty(PyObject *shape, PyObject *dtype);
PyObject *hki_py_shape(const hki_py_array *);

/* Describes the owner's scalar. `form` is that of a Python number. */
void hki_py_describe_number(hki_py_array *, hki_py_owner *, hki_py_form form);
PyObject *hki_py_number(hki_py_form, const void *data);

static inline size_t hki_py_bytes(const hki_py_array *a) { return a->items * a->element.bytes; }

/* Returns the count of a call on so many items. */
static inline size_t hki_py_count(hki_py_element e, size_t items)
{
    return e.kind == 'V' ? items * e.bytes : items << (e.kind == 'c');
}

#endif
