/* SPDX-License-Identifier: Apache-2.0
 * A call of a method of Comm: its arguments, and the operations that it issues. */
#ifndef HKI_BINDING_CALL_H
#define HKI_BINDING_CALL_H

#include "binding/work.h"

// clang-format off
#define HKI_PY_PARAMETERS(X)                                                                       \
    X(OUT, out) X(ASYNC_OP, async_op) X(OP, op) X(ROOT, root) X(TAG, tag) X(TIMEOUT, timeout)      \
    X(ARRAY, array) X(PEER, peer) X(DEST, dest) X(SOURCE, source) X(RECV_TAG, recv_tag)            \
    X(WIRE, wire) X(RESIDUAL, residual) X(ARRAYS, arrays) X(OBJ, obj) X(OBJECTS, objects)          \
    X(RETURN_SOURCE, return_source)
// clang-format on
#define HKI_PY_PARAMETER(NAME, name) P_##NAME,

typedef enum hki_py_parameter {
    P_END,
    HKI_PY_PARAMETERS(HKI_PY_PARAMETER) P_COUNT
} hki_py_parameter;
extern const char *const hki_py_parameter_names[P_COUNT];

/* The operations that follow those of hk_operation. */
enum {
    HKI_PY_SCAN = HK_OPERATIONS,
    HKI_PY_EXSCAN,
    HKI_PY_GATHER_V, /* P_OBJECTS is a bytearray of hki_py_rows. Root -1 stands for all ranks */
    HKI_PY_SEND,
    HKI_PY_RECV,
    HKI_PY_RECV_MAX,
    HKI_PY_SENDRECV,
    HKI_PY_SEND_LIST /* P_ARRAY is a list of (contiguous buffer, peer, tag) */
};

/* The lowest tags are reserved: this one for collectives, and the next for parts of objects. */
#define HKI_PY_COLLECTIVE_TAG INT32_MIN
#define HKI_PY_PART_TAGS ((1 << 20) - 1)

/* What a _v method tells other ranks about an array. */
typedef struct hki_py_rows {
    int64_t count; /* negative: the rank's argument is wrong */
    hki_py_label label;
    uint32_t shape_hash;     /* of the axes after the first */
    uint32_t ndim, shape[4]; /* the first few of those */
    uint64_t is_blank;       /* numpy.array([]), which goes with rows of any type and shape */
} hki_py_rows;

typedef struct hki_py_call {
    hki_py_queue *queue;
    hki_py_context context;
    int operation;
    int peer, tag; /* unless an argument gives them. `peer` is also the root */
    bool blocks;
    bool is_first;     /* the method has received nothing yet, so it can still be undone */
    bool copies_input; /* a later operation of the method overwrites it */
    bool has_issued;   /* so other ranks count on the rest of the call */
    PyObject **error;  /* type, value and traceback: see hki_py_defer_error */
    PyObject *arguments[P_COUNT]; /* borrowed; NULL if absent */
} hki_py_call;

/* Issues the call's operation. Returns its result if the call blocks, and else its Work. */
PyObject *hki_py_run(hki_py_call *);

/* Returns an operation of a call that has several. It inherits the timeout. */
static inline hki_py_call hki_py_step(const hki_py_call *outer, int operation, PyObject *array,
                                      int peer, int tag)
{
    return (hki_py_call){
        outer->queue,
        outer->context,
        operation,
        peer,
        tag,
        .blocks = true,
        .arguments = {[P_ARRAY] = array, [P_TIMEOUT] = outer->arguments[P_TIMEOUT]}};
}

PyObject *hki_py_run_step(hki_py_call *outer, hki_py_call *step);
/* Runs a blocking step, and drops its result. `out` may be NULL. */
bool hki_py_transfer(hki_py_call *outer, int operation, PyObject *array, PyObject *out, int peer,
                     int tag);

/* Reads an entry of an HKI_PY_SEND_LIST. The caller releases the buffer. */
void hki_py_read_message(PyObject *list, ptrdiff_t index, Py_buffer *, int *peer, int *tag);

/* Puts the exception aside until the method returns, so that this rank can tell the others in the
 * first step. Otherwise their call would match its next one. Returns false for Ctrl-C. */
bool hki_py_defer_error(hki_py_call *);

/* Returns NULL for None too. */
static inline PyObject *hki_py_optional(const hki_py_call *c, hki_py_parameter p)
{
    return c->arguments[p] == Py_None ? NULL : c->arguments[p];
}

/* These leave their result as it is if the argument is absent. */
bool hki_py_read_int(const hki_py_call *, hki_py_parameter, int *value);
bool hki_py_read_rank(const hki_py_call *, hki_py_parameter, int lowest, int *rank);
/* Returns a tuple of the argument's entries, which must be one for each rank. */
PyObject *hki_py_read_entries(const hki_py_call *, hki_py_parameter);

#endif
