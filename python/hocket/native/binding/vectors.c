/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/vectors.h"

#include "binding/objects.h"

#include <stdio.h>

#define TEXT_BYTES 96

/* Keeps no reference to the array, so its memory may not be used. */
static bool describe(const hki_py_call *c, PyObject *object, const char *name, hki_py_array *a)
{
    hki_py_owner owner = {0};
    const bool ok = hki_py_describe(a, &owner, object, false, c->context, name);
    hki_py_owner_release(&owner);
    return ok;
}

/* Checks an input before anything is sent. Gives its shape and type. */
static bool inspect(const hki_py_call *c, PyObject *object, const char *name, hki_py_array *a)
{
    return describe(c, object, name, a) &&
           (a->ndim ||
            HKI_PY_INVALID(c->context, "%s has no first axis: pass one or more dimensions", name));
}

static bool read_rows(const hki_py_call *c, PyObject *object, const char *name, hki_py_rows *rows)
{
    hki_py_array a;
    if (!inspect(c, object, name, &a)) return false;
    *rows = (hki_py_rows){.count = a.shape[0],
                          .ndim = (uint32_t)a.ndim - 1,
                          .is_blank = a.ndim == 1 && !a.items};
    for (uint32_t i = 0; i < rows->ndim; i++) {
        rows->shape_hash = (uint32_t)hki_mix(rows->shape_hash + 1ULL, (uint64_t)a.shape[i + 1]);
        if (i < HKI_COUNT(rows->shape)) rows->shape[i] = (uint32_t)a.shape[i + 1];
    }
    return hki_py_label_of(a.element, &rows->label);
}

static PyObject *new_rows(int n)
{
    return PyByteArray_FromStringAndSize(NULL, n * (ptrdiff_t)sizeof(hki_py_rows));
}

static hki_py_rows *rows_in(PyObject *bytearray) { return (void *)PyByteArray_AsString(bytearray); }

/* After an exception, announces it in place of n arrays. */
static bool refuse(hki_py_call *c, hki_py_rows *rows, int n)
{
    for (int i = 0; i < n; i++)
        rows[i] = (hki_py_rows){.count = -1};
    return hki_py_defer_error(c);
}

static bool are_alike(const hki_py_rows *a, const hki_py_rows *b)
{
    return a->label.element.bits == b->label.element.bits && a->shape_hash == b->shape_hash;
}

/* Returns the index of the first entry that is not blank, or else 0. */
static int first_typed(const hki_py_rows *each, int n)
{
    int i = 0;
    while (i < n && each[i].is_blank)
        i++;
    return i % n;
}

/* Returns an array without rows that has the type and shape of another rank's. */
static PyObject *empty_like(const hki_py_call *c, const hki_py_rows *rows, PyObject *blank)
{
    char name[sizeof rows->label.name + 1] = "";
    memcpy(name, rows->label.name, sizeof rows->label.name);
    return HKI_PY_HOOK("without_rows", "isOLyI(IIII)", c->context.rank, c->context.call, blank,
                       rows->label.element.bits, name, rows->ndim, rows->shape[0], rows->shape[1],
                       rows->shape[2], rows->shape[3]);
}

/* Writes "f64[n, 2, 3]". */
static const char *rows_text(const hki_py_rows *rows, char text[TEXT_BYTES])
{
    hki_writer out = {text, TEXT_BYTES, 0};
    hki_append(&out, "%.*s[n", (int)sizeof rows->label.name, rows->label.name);
    for (size_t i = 0; i < hki_min(rows->ndim, HKI_COUNT(rows->shape)); i++)
        hki_append(&out, ", %u", rows->shape[i]);
    hki_append(&out, rows->ndim > HKI_COUNT(rows->shape) ? ", ...]" : "]");
    return text;
}

/* Compares the ranks' rows. `is_shared`: all ranks come to the same verdict. */
static bool check_rows(hki_py_call *c, const hki_py_rows *each, bool is_shared)
{
    const int rank = c->queue->rank;
    const int model = each[rank].is_blank ? first_typed(each, c->queue->ranks) : rank;
    const hki_py_rows *own = &each[model];
    int refusals = 0, first = 0;
    for (int r = 0; r < c->queue->ranks; r++)
        if (each[r].count < 0 && !refusals++) first = r;
    if (refusals) {
        c->has_issued = !is_shared && refusals < c->queue->ranks;
        return HKI_PY_INVALID(c->context, "rank %d could not send its argument: see its error",
                              first);
    }
    for (int r = 0; r < c->queue->ranks; r++) {
        if (are_alike(&each[r], own) || each[r].is_blank) continue;
        char ours[TEXT_BYTES], theirs[TEXT_BYTES], who[24] = "this rank";
        if (model != rank) snprintf(who, sizeof who, "rank %d", model);
        hki_py_raise(hki_py_state.mismatch, c->context,
                     "%s passes %s, but rank %d passes %s: use the same dtype, and the same "
                     "shape after the first axis",
                     who, rows_text(own, ours), r, rows_text(&each[r], theirs));
        c->has_issued = !is_shared;
        return false;
    }
    return true;
}

/* Returns an array with the type and shape that the ranks agree on: this one, unless blank. */
static PyObject *typed(const hki_py_call *c, PyObject *array, const hki_py_rows *each)
{
    PyObject *out = hki_py_optional(c, P_OUT);
    const hki_py_rows *model = &each[first_typed(each, c->queue->ranks)];
    return are_alike(&each[c->queue->rank], model) ? hki_py_ref(array)
                                                   : empty_like(c, model, out ? out : array);
}

PyObject *hki_py_gather_v(hki_py_call *c)
{
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer)) return NULL;
    const bool is_all = c->peer < 0, receives = is_all || c->peer == c->queue->rank;
    PyObject *own = new_rows(1), *each = own && receives ? new_rows(c->queue->ranks) : NULL;
    PyObject *result = NULL;
    if (own && (each || !receives) &&
        (read_rows(c, c->arguments[P_ARRAY], "array", rows_in(own)) ||
         refuse(c, rows_in(own), 1)) &&
        hki_py_transfer(c, c->operation, own, each, is_all ? 0 : c->peer, 0) &&
        (!receives || check_rows(c, rows_in(each), is_all))) {
        PyObject *array = receives ? typed(c, c->arguments[P_ARRAY], rows_in(each))
                                   : hki_py_ref(c->arguments[P_ARRAY]);
        hki_py_call step = hki_py_step(c, HKI_PY_GATHER_V, array, c->peer, 0);
        step.arguments[P_OUT] = c->arguments[P_OUT];
        step.arguments[P_OBJECTS] = each;
        result = *c->error ? hki_py_ref(Py_None) : array ? hki_py_run_step(c, &step) : NULL;
        Py_DecRef(array);
    }
    Py_DecRef(each);
    Py_DecRef(own);
    return result;
}

/* Adds a send or receive to the list of works. Separate messages need no packing. */
static bool post(hki_py_call *c, PyObject *works, int operation, PyObject *array, int peer,
                 bool copies)
{
    hki_py_call step = hki_py_step(c, operation, array, peer, HKI_PY_COLLECTIVE_TAG);
    step.copies_input = copies;
    step.blocks = false;
    return hki_py_append(works, hki_py_run_step(c, &step));
}

/* Sends one entry to each rank, except those that `each` shows to have no rows. It may be NULL. */
static bool post_sends(hki_py_call *c, PyObject *works, PyObject *tuple, const hki_py_rows *each,
                       bool copies_own)
{
    const int rank = c->queue->rank, ranks = c->queue->ranks;
    for (int i = 1; i <= ranks; i++) {
        const int peer = (rank + i) % ranks;
        if ((!each || each[peer].count) &&
            !post(c, works, HKI_PY_SEND, PyTuple_GetItem(tuple, peer), peer,
                  copies_own && peer == rank))
            return false;
    }
    return true;
}

static bool wait_for_all(PyObject *works)
{
    for (ptrdiff_t i = 0; i < PyList_Size(works); i++)
        if (!hki_py_drop(hki_py_work_wait(hki_py_body(PyList_GetItem(works, i))))) return false;
    return true;
}

/* Takes over a tuple, which may be NULL. Its blank entries get the type of the first other one. */
static PyObject *without_blanks(const hki_py_call *c, PyObject *tuple)
{
    hki_py_array a;
    for (int r = 0; tuple && r < c->queue->ranks; r++) {
        const bool ok = inspect(c, PyTuple_GetItem(tuple, r), "an entry of arrays", &a);
        if (ok && (a.ndim > 1 || a.items)) continue;
        PyObject *typed_tuple = ok ? HKI_PY_HOOK("without_blanks", "(O)", tuple) : NULL;
        Py_DecRef(tuple);
        return typed_tuple;
    }
    return tuple;
}

/* Returns a tuple of each rank's array. One array is split as by numpy.array_split. */
static PyObject *split(const hki_py_call *c)
{
    PyObject *whole = c->arguments[P_ARRAYS] ? c->arguments[P_ARRAYS] : Py_None;
    const int64_t form = hki_py_form_of(whole);
    if (form < 0) return NULL;
    if (form == HKI_PY_SEQUENCE) return without_blanks(c, hki_py_read_entries(c, P_ARRAYS));
    hki_py_array a;
    const int ranks = c->queue->ranks;
    PyObject *tuple = inspect(c, whole, "arrays", &a) ? PyTuple_New(ranks) : NULL;
    for (ptrdiff_t r = 0, begin = 0, end; tuple && r < ranks; r++, begin = end) {
        end = begin + a.shape[0] / ranks + (r < a.shape[0] % ranks);
        PyObject *part = PySequence_GetSlice(whole, begin, end);
        if (!part || PyTuple_SetItem(tuple, r, part)) hki_py_clear(&tuple);
    }
    return tuple;
}

/* Returns (shape, type, whether that is the name of a NumPy dtype, element). A name is much
 * faster to pickle than an empty array. */
static PyObject *specify(const hki_py_call *c, PyObject *part)
{
    hki_py_array a;
    PyObject *shape = inspect(c, part, "an entry of arrays", &a) ? hki_py_shape(&a) : NULL;
    if (!shape) return NULL;
    if (!a.numpy_dtype || a.element.kind == 'V' || a.element.dtype == HK_BF16)
        return Py_BuildValue("NNiL", shape, HKI_PY_HOOK("empty", "O(i)", part, 0), 0,
                             a.element.bits);
    char name[16];
    snprintf(name, sizeof name, "%c%u", a.element.kind, a.element.bytes);
    return Py_BuildValue("NsiL", shape, name, 1, a.element.bits);
}

static PyObject *allocate(PyObject *specification)
{
    PyObject *shape, *type;
    int is_name;
    int64_t element;
    if (!PyArg_ParseTuple(specification, "OOiL", &shape, &type, &is_name, &element)) return NULL;
    return is_name ? hki_py_numpy_empty(shape, type) : HKI_PY_HOOK("empty", "OO", type, shape);
}

/* Returns `out` if it has the element type of the root's part. The library compares the sizes. */
static PyObject *check_output(hki_py_call *c, PyObject *out, PyObject *specification)
{
    PyObject *shape, *type;
    int is_name;
    hki_py_element sent;
    hki_py_array a;
    hki_py_owner owner = {0};
    const bool ok = PyArg_ParseTuple(specification, "OOiL", &shape, &type, &is_name, &sent.bits) &&
                    hki_py_describe(&a, &owner, out, true, c->context, "out");
    hki_py_owner_release(&owner);
    if (!ok) return NULL;
    if (a.element.bits == sent.bits) return hki_py_ref(out);
    hki_py_label label;
    if (hki_py_label_of(a.element, &label))
        hki_py_raise(hki_py_state.mismatch, c->context,
                     "out is %s, but rank %d sends %R: use the same dtype", label.name, c->peer,
                     type);
    return NULL;
}

/* Returns the output for this rank's part. Only the root passes the parts. */
static PyObject *scatter_shapes(hki_py_call *c, PyObject *parts)
{
    PyObject *all = parts ? PyTuple_New(c->queue->ranks) : NULL;
    for (int r = 0; all && r < c->queue->ranks; r++) {
        PyObject *one = specify(c, PyTuple_GetItem(parts, r));
        if (!one || PyTuple_SetItem(all, r, one)) hki_py_clear(&all);
    }
    PyObject *own = hki_py_scatter_entries(c, all, false), *out = hki_py_optional(c, P_OUT);
    c->has_issued |= own != NULL;
    out = !own ? NULL : out ? check_output(c, out, own) : allocate(own);
    Py_DecRef(own);
    Py_DecRef(all);
    return out;
}

static bool describe_memory(const hki_py_call *c, PyObject *object, hki_strided *memory)
{
    hki_py_array a;
    const bool ok = describe(c, object, "out", &a);
    if (ok)
        hki_strided_init(memory, a.data, a.items ? a.element.bytes : 0, NULL, a.items ? a.ndim : 0,
                         a.shape, a.strides);
    return ok;
}

/* The root's receive comes last, so it waits for the sends whose data it overwrites. The send to
 * itself cannot be one of those. */
static bool scatter_parts(hki_py_call *c, PyObject *works, PyObject *parts, PyObject *out)
{
    hki_strided own, output;
    const bool is_given = hki_py_optional(c, P_OUT);
    return (!is_given || (describe_memory(c, PyTuple_GetItem(parts, c->peer), &own) &&
                          describe_memory(c, out, &output))) &&
           post_sends(c, works, parts, NULL, is_given && hki_strided_overlap(&own, &output)) &&
           post(c, works, HKI_PY_RECV, out, c->peer, false) && wait_for_all(works);
}

PyObject *hki_py_scatter_v(hki_py_call *c)
{
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer)) return NULL;
    PyObject *parts = c->queue->rank == c->peer ? split(c) : NULL;
    PyObject *out = scatter_shapes(c, parts), *works = out && parts ? PyList_New(0) : NULL;
    const bool ok = parts ? works && scatter_parts(c, works, parts, out)
                          : out && hki_py_transfer(c, HKI_PY_RECV, out, NULL, c->peer,
                                                   HKI_PY_COLLECTIVE_TAG);
    if (!ok) hki_py_clear(&out);
    Py_DecRef(works);
    Py_DecRef(parts);
    return out;
}

/* Blank entries get the type of the others, so that all ranks come to the same verdict. */
static bool read_entries(const hki_py_call *c, PyObject *parts, hki_py_rows *each, int *model)
{
    for (int r = 0; r < c->queue->ranks; r++)
        if (!read_rows(c, PyTuple_GetItem(parts, r), "an entry of arrays", &each[r])) return false;
    *model = first_typed(each, c->queue->ranks);
    const hki_py_rows *rows = &each[*model];
    for (int r = 0; r < c->queue->ranks; r++) {
        char first[TEXT_BYTES], other[TEXT_BYTES];
        if (each[r].is_blank) {
            each[r] = *rows;
            each[r].count = 0;
        }
        if (!are_alike(rows, &each[r]))
            return HKI_PY_INVALID(c->context,
                                  "arrays[%d] is %s, but arrays[%d] is %s: use the same dtype, and "
                                  "the same shape after the first axis",
                                  *model, rows_text(rows, first), r, rows_text(&each[r], other));
    }
    return true;
}

/* Posts the receives of an all_to_all_v, and returns the list of their arrays. */
static PyObject *post_receives(hki_py_call *c, PyObject *works, PyObject *entry,
                               const hki_py_rows *each)
{
    PyObject *model = typed(c, entry, each);
    hki_py_array like;
    PyObject *outs = model && inspect(c, model, "an entry of arrays", &like) ? PyList_New(0) : NULL;
    for (int r = 0; outs && r < c->queue->ranks; r++) {
        like.shape[0] = each[r].count;
        if (!hki_py_append(outs, hki_py_empty(&like, model)) ||
            (each[r].count && !post(c, works, HKI_PY_RECV, PyList_GetItem(outs, r), r, false)))
            hki_py_clear(&outs);
    }
    Py_DecRef(model);
    return outs;
}

PyObject *hki_py_all_to_all_v(hki_py_call *c)
{
    PyObject *parts = hki_py_read_entries(c, P_ARRAYS), *sent = new_rows(c->queue->ranks);
    PyObject *received = sent ? new_rows(c->queue->ranks) : NULL, *works = NULL, *outs = NULL;
    int model = 0;
    if (received &&
        ((parts && read_entries(c, parts, rows_in(sent), &model)) ||
         refuse(c, rows_in(sent), c->queue->ranks)) &&
        hki_py_transfer(c, HK_ALL_TO_ALL, sent, received, 0, 0) &&
        check_rows(c, rows_in(received), true) && (works = PyList_New(0)))
        outs = post_receives(c, works, PyTuple_GetItem(parts, model), rows_in(received));
    if (outs && !(post_sends(c, works, parts, rows_in(sent), false) && wait_for_all(works)))
        hki_py_clear(&outs);
    Py_DecRef(works);
    Py_DecRef(received);
    Py_DecRef(sent);
    Py_DecRef(parts);
    return outs;
}
