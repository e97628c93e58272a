/* SPDX-License-Identifier: Apache-2.0 */
#include "inspect/python/binding/vectors.h"

#include "inspect/python/binding/objects.h"

#include <stdio.h>

/* Checks an input before anything is sent. Gives its shape and type, but not its memory. */
static bool inspect(const hki_py_call *c, void *object, const char *name, hki_py_array *a)
{
    hki_py_owner owner = {0};
    const bool ok = hki_py_describe(a, &owner, object, false, c->context, name);
    hki_py_owner_release(&owner);
    return ok &&
           (a->ndim ||
            HKI_PY_INVALID(c->context, "%s has no first axis: pass one or more dimensions", name));
}

void *hki_py_gather_v(hki_py_call *c)
{
    hki_py_array a;
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer) ||
        !inspect(c, c->arguments[P_ARRAY], "array", &a))
        return NULL;
    void *rows = hki_py.PyLong_FromLongLong(a.shape[0]);
    hki_py_call step = hki_py_step(c, c->operation, rows, c->peer < 0 ? 0 : c->peer, 0);
    void *lengths = rows ? hki_py_run_step(c, &step) : NULL;
    step = hki_py_step(c, HKI_PY_GATHER_V, c->arguments[P_ARRAY], c->peer, 0);
    step.arguments[P_OUT] = c->arguments[P_OUT];
    step.arguments[P_OBJECTS] = lengths;
    void *result = lengths ? hki_py_run_step(c, &step) : NULL;
    hki_py.Py_DecRef(lengths);
    hki_py.Py_DecRef(rows);
    return result;
}

/* Adds a send or receive to the list of works. Separate messages need no packing. */
static bool post(hki_py_call *c, void *works, int operation, void *array, int peer)
{
    hki_py_call step = hki_py_step(c, operation, array, peer, HKI_PY_COLLECTIVE_TAG);
    step.blocks = false;
    return hki_py_append(works, hki_py_run_step(c, &step));
}

/* Sends one entry to each rank, and waits for these and the earlier works. */
static bool send_and_wait(hki_py_call *c, void *works, void *tuple)
{
    const int rank = c->queue->rank, ranks = c->queue->ranks;
    for (int i = 1; i <= ranks; i++) {
        const int peer = (rank + i) % ranks;
        if (!post(c, works, HKI_PY_SEND, hki_py.PyTuple_GetItem(tuple, peer), peer)) return false;
    }
    for (ptrdiff_t i = 0; i < hki_py.PyList_Size(works); i++)
        if (!hki_py_drop(hki_py_work_wait(hki_py_body(hki_py.PyList_GetItem(works, i)))))
            return false;
    return true;
}

/* Returns a tuple of each rank's array. One array is split as by numpy.array_split. */
static void *split(const hki_py_call *c)
{
    void *whole = c->arguments[P_ARRAYS] ? c->arguments[P_ARRAYS] : hki_py.none;
    const int64_t form = hki_py_form_of(whole);
    if (form < 0) return NULL;
    if (form == HKI_PY_SEQUENCE) return hki_py_read_entries(c, P_ARRAYS);
    hki_py_array a;
    const int ranks = c->queue->ranks;
    void *tuple = inspect(c, whole, "arrays", &a) ? hki_py.PyTuple_New(ranks) : NULL;
    for (ptrdiff_t r = 0, begin = 0, end; tuple && r < ranks; r++, begin = end) {
        end = begin + a.shape[0] / ranks + (r < a.shape[0] % ranks);
        void *part = hki_py.PySequence_GetSlice(whole, begin, end);
        if (!part || hki_py.PyTuple_SetItem(tuple, r, part)) hki_py_clear(&tuple);
    }
    return tuple;
}

/* Returns (shape, type, whether that is the name of a NumPy dtype) for allocate(). A name is much
 * faster to pickle than an empty array. */
static void *specify(const hki_py_call *c, void *part)
{
    hki_py_array a;
    void *shape = inspect(c, part, "an entry of arrays", &a) ? hki_py_shape(&a) : NULL;
    if (!shape) return NULL;
    if (!a.numpy_dtype || a.element.kind == 'V' || a.element.dtype == HK_BF16)
        return hki_py.Py_BuildValue("NNi", shape, HKI_PY_HOOK("empty", "O(i)", part, 0), 0);
    char name[16];
    snprintf(name, sizeof name, "%c%u", a.element.kind, a.element.bytes);
    return hki_py.Py_BuildValue("Nsi", shape, name, 1);
}

static void *allocate(void *specification)
{
    void *shape, *type;
    int is_name;
    if (!hki_py.PyArg_ParseTuple(specification, "OOi", &shape, &type, &is_name)) return NULL;
    return is_name ? hki_py_numpy_empty(shape, type) : HKI_PY_HOOK("empty", "OO", type, shape);
}

/* Returns the output for this rank's part. Only the root passes the parts. */
static void *scatter_shapes(hki_py_call *c, void *parts)
{
    void *all = parts ? hki_py.PyTuple_New(c->queue->ranks) : NULL;
    for (int r = 0; all && r < c->queue->ranks; r++) {
        void *one = specify(c, hki_py.PyTuple_GetItem(parts, r));
        if (!one || hki_py.PyTuple_SetItem(all, r, one)) hki_py_clear(&all);
    }
    if (parts && !all) return NULL;
    void *own = hki_py_scatter_entries(c, all), *out = hki_py_optional(c, P_OUT);
    c->has_issued |= own != NULL;
    out = !own ? NULL : out ? hki_py_ref(out) : allocate(own);
    hki_py.Py_DecRef(own);
    hki_py.Py_DecRef(all);
    return out;
}

void *hki_py_scatter_v(hki_py_call *c)
{
    void *parts = NULL;
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer) ||
        (c->queue->rank == c->peer && !(parts = split(c))))
        return NULL;
    void *out = scatter_shapes(c, parts), *works = out && parts ? hki_py.PyList_New(0) : NULL;
    const bool ok = parts ? works && post(c, works, HKI_PY_RECV, out, c->peer) &&
                                send_and_wait(c, works, parts)
                          : out && hki_py_transfer(c, HKI_PY_RECV, out, NULL, c->peer,
                                                   HKI_PY_COLLECTIVE_TAG);
    if (!ok) hki_py_clear(&out);
    hki_py.Py_DecRef(works);
    hki_py.Py_DecRef(parts);
    return out;
}

/* Returns a bytearray of the number of rows from each rank. */
static void *exchange_lengths(hki_py_call *c, void *parts)
{
    const ptrdiff_t ranks = c->queue->ranks, bytes = sizeof(int64_t);
    void *lengths = hki_py.PyByteArray_FromStringAndSize(NULL, ranks * bytes);
    hki_py_array a;
    for (ptrdiff_t r = 0; lengths && r < ranks; r++) {
        if (inspect(c, hki_py.PyTuple_GetItem(parts, r), "an entry of arrays", &a))
            ((int64_t *)hki_py.PyByteArray_AsString(lengths))[r] = a.shape[0];
        else
            hki_py_clear(&lengths);
    }
    if (lengths && !hki_py_transfer(c, HK_ALL_TO_ALL, lengths, lengths, 0, 0))
        hki_py_clear(&lengths);
    return lengths;
}

void *hki_py_all_to_all_v(hki_py_call *c)
{
    void *parts = hki_py_read_entries(c, P_ARRAYS);
    void *lengths = parts ? exchange_lengths(c, parts) : NULL;
    void *outs = lengths ? hki_py.PyList_New(0) : NULL, *works = outs ? hki_py.PyList_New(0) : NULL;
    void *own = works ? hki_py.PyTuple_GetItem(parts, c->queue->rank) : NULL;
    hki_py_array like;
    bool ok = own && inspect(c, own, "an entry of arrays", &like);
    for (int r = 0; ok && r < c->queue->ranks; r++) {
        like.shape[0] = ((const int64_t *)hki_py.PyByteArray_AsString(lengths))[r];
        ok = hki_py_append(outs, hki_py_empty(&like, own)) &&
             post(c, works, HKI_PY_RECV, hki_py.PyList_GetItem(outs, r), r);
    }
    if (!ok || !send_and_wait(c, works, parts)) hki_py_clear(&outs);
    hki_py.Py_DecRef(works);
    hki_py.Py_DecRef(lengths);
    hki_py.Py_DecRef(parts);
    return outs;
}
