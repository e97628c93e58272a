/* SPDX-License-Identifier: Apache-2.0
 * Checks the arguments of one operation, prepares its buffers, issues it, and waits for it. */
#include "binding/call.h"

#include "comm/comm.h"
#include "binding/integers.h"
#include "binding/interrupt.h"
#include "binding/order.h"
#include "binding/staging.h"

#define PARAMETER_NAME(NAME, name) [P_##NAME] = #name,
const char *const hki_py_parameter_names[P_COUNT] = {HKI_PY_PARAMETERS(PARAMETER_NAME)};

#define FIRST_WAIT_US 10000 /* saves taking the GIL twice */
#define IS_ONE_OF(operation, set) (1U << (operation) & (set))
#define STACKS (1U << HK_ALL_GATHER | 1U << HK_GATHER)
#define SPLITS (1U << HK_REDUCE_SCATTER | 1U << HK_SCATTER | 1U << HK_ALL_TO_ALL)
#define REDUCES                                                                                    \
    (1U << HK_ALL_REDUCE | 1U << HK_REDUCE_SCATTER | 1U << HK_REDUCE | 1U << HKI_PY_SCAN |         \
     1U << HKI_PY_EXSCAN)

typedef struct prepared_call {
    hki_py_call *from;
    hki_py_work *work;
    int operation; /* as issued */
    hk_call call;  /* its root is also the destination */
    hk_options options;
    size_t bytes; /* of all operands */
    int source;
    int recv_tag; /* this and the next two: of a sendrecv */
    size_t recv_count;
    hk_dtype recv_dtype;
    const size_t *counts; /* of a gather_v */
} prepared_call;

static const hk_options no_options = HK_OPTIONS_INIT;

/* ---- Arguments */

bool hki_py_read_int(const hki_py_call *c, hki_py_parameter p, int *value)
{
    if (!c->arguments[p]) return true;
    const long number = PyLong_AsLong(c->arguments[p]);
    *value = (int)number;
    if (number == *value && (number != -1 || !PyErr_Occurred())) return true;
    return HKI_PY_INVALID(c->context, "an argument is no 32-bit integer: %s is %R",
                          hki_py_parameter_names[p], c->arguments[p]);
}

bool hki_py_read_rank(const hki_py_call *c, hki_py_parameter p, int lowest, int *rank)
{
    if (!c->arguments[p]) return true;
    if (c->arguments[p] == Py_None)
        return HKI_PY_INVALID(c->context, "%s is None, which only sendrecv accepts: pass a rank",
                              hki_py_parameter_names[p]);
    if (!hki_py_read_int(c, p, rank)) return false;
    return (*rank >= lowest && *rank < c->queue->ranks) ||
           HKI_PY_INVALID(c->context, "%s %d is not a rank of this communicator (0 to %d)",
                          hki_py_parameter_names[p], *rank, c->queue->ranks - 1);
}

PyObject *hki_py_read_entries(const hki_py_call *c, hki_py_parameter p)
{
    PyObject *tuple = PySequence_Tuple(c->arguments[p] ? c->arguments[p] : Py_None);
    if (!tuple && !PyErr_ExceptionMatches(PyExc_TypeError)) return NULL;
    if (tuple && PyTuple_Size(tuple) == c->queue->ranks) return tuple;
    Py_DecRef(tuple);
    hki_py_raise(hki_py_state.invalid, c->context,
                 "%s is no list of %d entries: pass one for each rank", hki_py_parameter_names[p],
                 c->queue->ranks);
    return NULL;
}

static bool read_options(prepared_call *c)
{
    hk_options *o = &c->options;
    PyObject *timeout = hki_py_optional(c->from, P_TIMEOUT),
             *wire = hki_py_optional(c->from, P_WIRE);
    if (timeout && !hki_py_microseconds(timeout, &o->timeout_us))
        return HKI_PY_INVALID(c->from->context, "timeout is %R: pass seconds", timeout);
    if (timeout && !o->timeout_us) o->timeout_us = 1;
    if (wire && !(o->wire = PyUnicode_AsUTF8(wire)))
        return HKI_PY_INVALID(c->from->context, "wire is %R: pass a name, such as 'int8'", wire);
    if (!hki_py_read_int(c->from, P_TAG, &o->tag)) return false;
    if (timeout || wire || o->tag) c->call.options = o;
    return true;
}

static bool read_op(prepared_call *c, hki_py_array *in)
{
    /* The hook returns an hk_redop, and above it the one for booleans. 0: there is none. */
    static hki_py_cache ops = {.hook = "op_of"};
    const int64_t sum = (intptr_t)HK_SUM | (intptr_t)HK_MAX << 16;
    const int64_t found = c->from->arguments[P_OP]
                              ? hki_py_cache_get(&ops, c->from->arguments[P_OP])
                              : sum;
    if (found < 0) return false;
    if (!found)
        return HKI_PY_INVALID(
            c->from->context,
            "op %R is none of sum, prod, min, max, avg, band, bor, bxor. Pass an output as out=",
            c->from->arguments[P_OP]);
    const hk_redop op = HK_REDOP((found & 0xffff) - (intptr_t)HK_SUM);
    if (in->form == HKI_PY_BOOL && (op == HK_SUM || op == HK_PROD)) { /* True + True is 2 */
        hki_py_owner *owner = &c->work->operands[HKI_PY_IN].owner;
        owner->scalar = (hki_py_scalar){.integer = owner->scalar.boolean};
        hki_py_describe_number(in, owner, HKI_PY_INT);
    }
    const char kind = in->element.kind;
    if (kind == 'V')
        return HKI_PY_INVALID(c->from->context,
                              "the elements of array are none of i8 to f64, complex or bool in "
                              "this machine's byte order: convert them with astype()");
    c->call.op = kind == 'b' ? HK_REDOP((found >> 16) - (intptr_t)HK_SUM) : op;
    if (kind == 'b' ? op != HK_AVG : kind != 'c' || op == HK_SUM || op == HK_AVG) return true;
    hki_py_raise(hki_py_state.unsupported, c->from->context, "%s is not defined for %s",
                 hk_redop_name(op), kind == 'b' ? "booleans" : "complex numbers");
    return false;
}

/* ---- Buffers */

enum { READS = HKI_PY_READS, WRITES = HKI_PY_WRITES, COPIES = 4, LABELED = 8 };

static bool describe(prepared_call *c, int operand, hki_py_parameter p, bool is_written,
                     hki_py_array *a)
{
    PyObject *object = c->from->arguments[p] ? c->from->arguments[p] : Py_None;
    return hki_py_describe(a, &c->work->operands[operand].owner, object, is_written,
                           c->from->context, hki_py_parameter_names[p]);
}

/* The library sees elements of kind 'V' as bytes. So a collective has their hash as its tag, which
 * ranks compare. The tag of a message selects the receive, so a label follows its data instead,
 * except in the _v methods, which have compared the types. Returns LABELED or 0. */
static int guard_type(prepared_call *c, int operand, hki_py_element e)
{
    if (HKI_LIKELY(e.kind != 'V')) return 0;
    if (operand == HKI_PY_OUT || !c->work->opaque.bits) c->work->opaque = e;
    if (c->from->operation == HKI_PY_GATHER_V) return 0;
    if (c->from->operation >= HKI_PY_SEND)
        return c->from->tag == HKI_PY_COLLECTIVE_TAG ? 0 : LABELED;
    c->options.tag = e.hash;
    c->call.options = &c->options;
    return 0;
}

static size_t label_bytes(int access) { return access & LABELED ? sizeof(hki_py_label) : 0; }

static bool place_label(hki_py_work *w, hki_py_element e, int access, void *at)
{
    hki_py_label label;
    if (access & WRITES) return (w->label = at) != NULL;
    return hki_py_label_of(e, &label) && memcpy(at, &label, sizeof label);
}

static bool stage(prepared_call *c, int operand, const hki_py_array *a, int access, void **data)
{
    const hki_py_operand *o = &c->work->operands[operand];
    const size_t bytes = o->bytes;
    if (!(*data = hki_py_work_stage(c->work, operand, bytes + label_bytes(access))) ||
        (access & LABELED && !place_label(c->work, a->element, access, (char *)*data + bytes)))
        return false;
    if (!bytes) return true;
    hki_strided_init(&o->staging->array, a->data, a->element.bytes, a->fields, a->ndim, a->shape,
                     a->strides);
    return c->work->is_staged = true;
}

/* Sets *data to the array's memory, or to a staging buffer if the library cannot use that. order.c
 * fills that. */
static HKI_INLINED bool locate(prepared_call *c, int operand, const hki_py_array *a, int access,
                               void **data)
{
    const size_t bytes = hki_py_bytes(a);
    c->bytes += bytes;
    hki_py_operand *o = &c->work->operands[operand];
    *data = o->data = a->data;
    o->bytes = bytes;
    o->access = bytes ? access & (READS | WRITES) : 0;
    return HKI_LIKELY(a->is_dense && !(access & (COPIES | LABELED))) ||
           stage(c, operand, a, access, data);
}

static bool set_input(prepared_call *c, const hki_py_array *in, int access)
{
    access |= guard_type(c, HKI_PY_IN, in->element);
    c->call.dtype = in->element.dtype;
    c->call.count = hki_py_count(in->element, in->items) + label_bytes(access);
    return locate(c, HKI_PY_IN, in, READS | access, (void **)&c->call.send);
}

/* For an output without an input. */
static bool set_output(prepared_call *c, hki_py_parameter p)
{
    hki_py_array out;
    if (!describe(c, HKI_PY_OUT, p, true, &out)) return false;
    c->work->result = hki_py_ref(c->from->arguments[p]);
    const int access = WRITES | guard_type(c, HKI_PY_OUT, out.element);
    c->call.dtype = out.element.dtype;
    c->call.count = hki_py_count(out.element, out.items) + label_bytes(access);
    return locate(c, HKI_PY_OUT, &out, access, &c->call.recv);
}

static const char *element_name(hki_py_element e)
{
    return e.kind == 'V' ? "bytes of its dtype" : hk_dtype_name(e.dtype);
}

/* Checks that an argument holds `count` of the library's elements. */
static bool check_size(const prepared_call *c, hki_py_parameter p, const hki_py_array *a,
                       hki_py_element element, size_t count)
{
    const size_t has = hki_py_count(a->element, a->items);
    if (has == count && a->element.dtype == element.dtype && a->element.hash == element.hash)
        return true;
    return HKI_PY_INVALID(c->from->context, "%s has %zu elements of %s, it needs %zu of %s%s",
                          hki_py_parameter_names[p], has, element_name(a->element), count,
                          element_name(element), has == count ? ": use the same dtype" : "");
}

/* Python numbers give a number, or a list of `items`. */
static bool set_number_result(prepared_call *c, const hki_py_array *in, int items)
{
    hki_py_work *w = c->work;
    w->result_form = in->form;
    w->result_items = items;
    c->call.recv = items ? hki_py_work_stage(w, HKI_PY_OUT, (size_t)items * in->element.bytes)
                         : &w->operands[HKI_PY_OUT].owner.scalar;
    return c->call.recv != NULL;
}

/* The result is `out`, or else new. `in` already has its shape. */
static bool set_result(prepared_call *c, const hki_py_array *in, int access)
{
    hki_py_work *w = c->work;
    PyObject *given = hki_py_optional(c->from, P_OUT);
    if (!given && in->form >= HKI_PY_BOOL)
        return set_number_result(c, in, in->ndim ? (int)in->items : 0);
    if (!given && in->form == HKI_PY_NUMPY_SCALAR && !in->ndim) w->result_form = in->form;
    w->result = given ? hki_py_ref(given) : hki_py_empty(in, c->from->arguments[P_ARRAY]);
    hki_py_array out;
    if (!w->result || !hki_py_describe(&out, &w->operands[HKI_PY_OUT].owner, w->result, true,
                                       c->from->context, "out"))
        return false;
    /* The result for any buffer is a bytearray. */
    const bool is_checked = !given && hki_py_bytes(&out) == hki_py_bytes(in);
    const size_t count = hki_py_count(in->element, in->items);
    return (is_checked || check_size(c, P_OUT, &out, in->element, count)) &&
           locate(c, HKI_PY_OUT, &out, WRITES | access | guard_type(c, HKI_PY_OUT, in->element),
                  &c->call.recv);
}

/* Gives `in` the shape of the result, and the call the count of one rank's block. */
static bool reshape(prepared_call *c, hki_py_array *in)
{
    const int operation = c->from->operation, ranks = c->from->queue->ranks;
    if (IS_ONE_OF(operation, STACKS)) {
        memmove(in->shape + 1, in->shape, (size_t)in->ndim++ * sizeof *in->shape);
        in->shape[0] = ranks;
        in->items *= (size_t)ranks;
    }
    if (!IS_ONE_OF(operation, SPLITS)) return true;
    if (!in->ndim)
        return HKI_PY_INVALID(c->from->context,
                              "array has no first axis: pass one or more dimensions");
    if (in->shape[0] % ranks)
        return HKI_PY_INVALID(c->from->context,
                              "array has %zd rows, and is not split by %d ranks along its first "
                              "axis: pad it%s",
                              in->shape[0], ranks,
                              c->call.op ? "" : ", or use the method whose name ends in _v");
    c->call.count /= (size_t)ranks;
    if (operation != HK_ALL_TO_ALL) {
        in->shape[0] /= ranks;
        in->items /= (size_t)ranks;
    }
    return true;
}

static bool set_residual(prepared_call *c)
{
    const hki_py_element f32 = {.dtype = HK_F32, .kind = 'f'};
    hki_py_array residual;
    c->call.options = &c->options;
    return describe(c, HKI_PY_EXTRA, P_RESIDUAL, true, &residual) &&
           check_size(c, P_RESIDUAL, &residual, f32, c->call.count) &&
           locate(c, HKI_PY_EXTRA, &residual, READS | WRITES, (void **)&c->options.residual);
}

/* ---- Operations */

static bool prepare_integers(prepared_call *c, const hki_py_array *in, bool has_result)
{
    const bool has_out = has_result && hki_py_optional(c->from, P_OUT);
    c->work->must_be_exact = has_out && in->form == HKI_PY_INT;
    return (!has_result || set_result(c, in, has_out ? COPIES : 0)) &&
           hki_py_integers_prepare(c->work, &c->call, &c->options, &c->operation);
}

static bool prepare_collective(prepared_call *c)
{
    const int operation = c->from->operation, rank = c->from->queue->rank;
    if (!hki_py_read_rank(c->from, P_ROOT, 0, &c->call.root)) return false;
    const bool is_root = rank == c->call.root;
    if (operation == HK_SCATTER && !is_root)
        return hki_py_optional(c->from, P_OUT)
                   ? set_output(c, P_OUT)
                   : HKI_PY_INVALID(c->from->context, "pass out= on ranks other than the "
                                                      "root, to be filled");
    const bool reduces = IS_ONE_OF(operation, REDUCES);
    const bool has_result = operation == HK_REDUCE || operation == HK_GATHER ? is_root
                            : operation == HKI_PY_EXSCAN                     ? rank > 0
                                                                             : true;
    const bool is_same = has_result && c->from->arguments[P_OUT] == c->from->arguments[P_ARRAY];
    const bool in_place = is_same && !IS_ONE_OF(operation, STACKS | SPLITS);
    hki_py_array in;
    if (!describe(c, HKI_PY_IN, P_ARRAY, is_same, &in) || (reduces && !read_op(c, &in)) ||
        !set_input(c, &in,
                   in_place  ? WRITES
                   : is_same ? COPIES
                             : 0) ||
        !reshape(c, &in) || (hki_py_optional(c->from, P_RESIDUAL) && !set_residual(c)))
        return false;
    if (reduces && !c->options.residual && hki_py_is_integer_reduction(&in, c->call.op, operation))
        return prepare_integers(c, &in, has_result);
    if (!in_place && has_result && !set_result(c, &in, 0)) return false;
    if (operation == HK_ALL_TO_ALL && c->call.send == c->call.recv) /* two views of one array */
        return locate(c, HKI_PY_IN, &in, READS | COPIES, (void **)&c->call.send);
    if (!in_place) return true;
    c->call.recv = (void *)c->call.send;
    c->work->result = hki_py_ref(c->from->arguments[P_OUT]);
    return true;
}

static bool prepare_broadcast(prepared_call *c)
{
    hki_py_array in;
    if (!hki_py_read_rank(c->from, P_ROOT, 0, &c->call.root)) return false;
    const bool is_root = c->from->queue->rank == c->call.root;
    const int64_t form = hki_py_form_of(c->from->arguments[P_ARRAY]);
    if (form < 0) return false;
    const bool is_scalar = form == HKI_PY_NUMPY_SCALAR || form >= HKI_PY_BOOL;
    if (!is_root && !is_scalar) return set_output(c, P_ARRAY);
    if (!describe(c, HKI_PY_IN, P_ARRAY, false, &in) || !set_input(c, &in, 0)) return false;
    if (!is_root) return set_result(c, &in, 0);
    c->call.recv = (void *)c->call.send;
    c->work->result = hki_py_ref(c->from->arguments[P_ARRAY]);
    return true;
}

static bool prepare_gather_v(prepared_call *c)
{
    hki_py_array in;
    if (!describe(c, HKI_PY_IN, P_ARRAY, false, &in) || !set_input(c, &in, 0)) return false;
    /* The types have been compared, and a rank without rows may not know the root's. */
    c->call.dtype = HK_U8;
    c->call.count = hki_py_bytes(&in);
    const bool receives = c->call.root < 0 || c->call.root == c->from->queue->rank;
    if (!receives) return true;
    size_t *counts = hki_py_work_stage(c->work, HKI_PY_EXTRA,
                                       (size_t)c->from->queue->ranks * sizeof *counts);
    if (!(c->counts = counts)) return false;
    size_t row_items = 1, rows = 0;
    for (int i = 1; i < in.ndim; i++)
        row_items *= (size_t)in.shape[i];
    const hki_py_rows *each = (void *)PyByteArray_AsString(c->from->arguments[P_OBJECTS]);
    for (int r = 0; r < c->from->queue->ranks; r++) {
        const int64_t length = each[r].count;
        if (length < 0 || (rows += (size_t)length) > PTRDIFF_MAX)
            return HKI_PY_INVALID(c->from->context,
                                  "rank %d has sent no length: make the same call", r);
        counts[r] = (size_t)length * row_items * in.element.bytes;
    }
    if (counts[c->from->queue->rank] != c->call.count)
        return HKI_PY_INVALID(c->from->context, "array has changed its shape during the call");
    in.shape[0] = (ptrdiff_t)rows;
    in.items = rows * row_items;
    return set_result(c, &in, 0);
}

static bool prepare_send(prepared_call *c)
{
    hki_py_array in;
    c->work->sends = true;
    return hki_py_read_rank(c->from, P_PEER, 0, &c->call.root) &&
           describe(c, HKI_PY_IN, P_ARRAY, false, &in) &&
           set_input(c, &in, c->from->copies_input ? COPIES : 0);
}

static bool prepare_recv(prepared_call *c)
{
    return hki_py_read_rank(c->from, P_PEER, HK_ANY_SOURCE, &c->source) && set_output(c, P_ARRAY);
}

/* A dest or source of None is like MPI_PROC_NULL. */
static bool prepare_sendrecv(prepared_call *c)
{
    const bool receives = c->from->arguments[P_SOURCE] != Py_None,
               has_out = hki_py_optional(c->from, P_OUT);
    hki_py_array in;
    c->recv_tag = c->options.tag;
    c->work->sends = hki_py_optional(c->from, P_DEST);
    if ((c->work->sends && !hki_py_read_rank(c->from, P_DEST, 0, &c->call.root)) ||
        (receives && !hki_py_read_rank(c->from, P_SOURCE, HK_ANY_SOURCE, &c->source)) ||
        (hki_py_optional(c->from, P_RECV_TAG) &&
         !hki_py_read_int(c->from, P_RECV_TAG, &c->recv_tag)) ||
        !describe(c, HKI_PY_IN, P_ARRAY, false, &in) ||
        (receives && !(has_out ? set_output(c, P_OUT) : set_result(c, &in, 0))))
        return false;
    const size_t out_count = c->call.count;
    c->recv_dtype = has_out ? c->call.dtype : in.element.dtype;
    const uintptr_t from = (uintptr_t)in.data, to = (uintptr_t)c->call.recv;
    const bool overlaps = from < to + c->bytes && to < from + hki_py_bytes(&in); /* bytes of out */
    if (!set_input(c, &in, overlaps ? COPIES : 0)) return false;
    c->recv_count = has_out ? out_count : c->call.count;
    return true;
}

void hki_py_read_message(PyObject *list, ptrdiff_t index, Py_buffer *buffer, int *peer, int *tag)
{
    PyObject *data;
    const bool is_valid = PyArg_ParseTuple(PyList_GetItem(list, index), "Oii", &data, peer, tag) &&
                          !PyObject_GetBuffer(data, buffer, 0);
    HKI_ASSERT(is_valid);
}

static hk_status send_list(prepared_call *c, hk_comm *comm)
{
    PyObject *list = c->from->arguments[P_ARRAY];
    hk_status status = HK_OK;
    for (ptrdiff_t i = 0; !status && i < PyList_Size(list); i++) {
        Py_buffer buffer;
        int peer;
        hki_py_read_message(list, i, &buffer, &peer, &c->options.tag);
        status = hk_send(buffer.buf, (size_t)buffer.len, HK_U8, peer, comm, &c->options, NULL);
        PyBuffer_Release(&buffer);
    }
    return status;
}

static hk_status receive(prepared_call *c, size_t count, hk_dtype dtype, hk_request **request)
{
    hk_options *o = &c->options;
    if (c->source == HK_ANY_SOURCE)
        o->source = &c->work->source;
    else
        c->work->source = c->source;
    if (!o->source && !o->tag && !o->timeout_us && !o->after_count) o = NULL;
    return c->from->operation == HKI_PY_RECV_MAX
               ? hk_recv_max(c->call.recv, count, dtype, c->source, NULL, c->call.comm, o, request)
               : hk_recv(c->call.recv, count, dtype, c->source, c->call.comm, o, request);
}

static hk_status sendrecv(prepared_call *c, hk_comm *comm)
{
    const hk_call *g = &c->call;
    const hk_status status = c->work->sends ? hk_send(g->send, g->count, g->dtype, g->root, comm,
                                                      g->options, NULL)
                                            : HK_OK;
    if (status || c->from->arguments[P_SOURCE] == Py_None) return status;
    c->options.tag = c->recv_tag;
    return receive(c, c->recv_count, c->recv_dtype, NULL);
}

/* After a failure, what the group has so far must end before its buffers are released. */
static hk_status issue_group(prepared_call *c, hk_status (*calls)(prepared_call *, hk_comm *))
{
    hk_comm *comm = c->call.comm;
    hk_status status = hk_group_start(comm);
    if (status) return status;
    status = calls(c, comm);
    const hk_status ended = hk_group_end(comm, &c->work->request);
    if (!status || !c->work->request) return status ? status : ended;
    int is_done;
    hk_test(&c->work->request, &is_done);
    if (!is_done) hk_comm_abort(comm);
    return status;
}

/* A blocking call tries to finish at once, which lets it bypass the task queue. */
static hk_status run_collective(prepared_call *c)
{
    hki_py_work *w = c->work;
    const bool releases = c->call.try_now && !w->spins;
    if (c->call.try_now) {
        w->spins = false; /* the wait that follows need not spin again */
        w->waiter = w->issuer;
    }
    c->call.operation = (hk_operation)c->operation;
    PyThreadState *thread = hki_py_release_if(releases);
    hk_status status = hk_run(&c->call);
    if (releases && c->call.request) status = hk_wait_for(&c->call.request, FIRST_WAIT_US);
    hki_py_acquire(thread);
    w->request = c->call.request;
    w->waiter = 0;
    return status;
}

static hk_status issue(prepared_call *c)
{
    hk_call *g = &c->call;
    hk_request **request = &c->work->request;
    switch (c->operation) {
    case HKI_PY_SCAN:
        return hk_scan(g->send, g->recv, g->count, g->dtype, g->op, g->comm, g->options, request);
    case HKI_PY_EXSCAN:
        return hk_exscan(g->send, g->recv, g->count, g->dtype, g->op, g->comm, g->options, request);
    case HKI_PY_GATHER_V:
        return g->root < 0 ? hk_all_gather_v(g->send, g->recv, c->counts, NULL, g->dtype, g->comm,
                                             g->options, request)
                           : hk_gather_v(g->send, g->count, g->recv, c->counts, NULL, g->dtype,
                                         g->root, g->comm, g->options, request);
    case HKI_PY_SEND:
        return hk_send(g->send, g->count, g->dtype, g->root, g->comm, g->options, request);
    case HKI_PY_RECV:
    case HKI_PY_RECV_MAX:
        return receive(c, g->count, g->dtype, request);
    case HKI_PY_SENDRECV:
        return issue_group(c, sendrecv);
    case HKI_PY_SEND_LIST:
        return issue_group(c, send_list);
    default:
        break;
    }
    return run_collective(c);
}

static bool prepare(prepared_call *c)
{
    switch (c->from->operation) {
    case HK_BARRIER:
        return true;
    case HK_BROADCAST:
        return prepare_broadcast(c);
    case HKI_PY_GATHER_V:
        return prepare_gather_v(c);
    case HKI_PY_SEND:
        return prepare_send(c);
    case HKI_PY_RECV:
    case HKI_PY_RECV_MAX:
        return prepare_recv(c);
    case HKI_PY_SENDRECV:
        return prepare_sendrecv(c);
    case HKI_PY_SEND_LIST:
        c->work->operands[HKI_PY_IN].owner.object = hki_py_ref(c->from->arguments[P_ARRAY]);
        return c->work->sends = true;
    default:
        return prepare_collective(c);
    }
}

static bool begin_and_issue(prepared_call *c)
{
    hki_py_work *w = c->work;
    if (!hki_py_work_begin(w)) return false;
    w->is_large = c->bytes > HKI_PY_LARGE_BYTES;
    w->spins = c->from->queue->spins && !w->is_large;
    const hk_status status = issue(c);
    c->from->has_issued = !status || status == HK_WAIT_EXPIRED;
    return hki_py_work_end(w, status);
}

static bool start(prepared_call *c)
{
    if (HKI_LIKELY(!c->work->is_staged && !c->from->queue->has_index)) return begin_and_issue(c);
    hki_py_after after = {0};
    bool ok = hki_py_order_prepare(c->work, c->from->context, &after);
    c->options.after = after.events;
    c->options.after_count = after.count;
    if (after.count) c->call.options = &c->options;
    ok = ok && begin_and_issue(c);
    if (after.events) hki_py_order_release(&after);
    return ok;
}

static void put_back(prepared_call *c)
{
    const bool is_exchange = c->operation == HKI_PY_SENDRECV;
    hki_py_interrupt_put_back(c->work->queue, c->call.recv,
                              is_exchange ? c->recv_count : c->call.count,
                              is_exchange ? c->recv_dtype : c->call.dtype, c->work->source,
                              is_exchange ? c->recv_tag : c->options.tag);
    c->from->has_issued = false;
}

/* A collective goes on, since the other ranks count on it. */
static __attribute__((cold)) void interrupt(prepared_call *c)
{
    hki_py_work *w = c->work;
    if (c->operation < HKI_PY_SEND) {
        w->is_collective = true;
        w->queue->interrupted++;
    } else if (hki_py_interrupt_messages(w)) {
        c->from->has_issued = false;
    } else if (w->keeps_operands && !w->status) {
        put_back(c);
    }
    if (w->is_pending) hki_py_order_leave(w);
}

static PyObject *run(prepared_call *c)
{
    hki_py_call *from = c->from;
    hki_py_work *w = c->work;
    w->keeps_operands = from->blocks && from->is_first && c->operation >= HKI_PY_RECV &&
                        c->operation <= HKI_PY_SENDRECV && from->arguments[P_SOURCE] != Py_None;
    if (!read_options(c) || !prepare(c) || !start(c)) return NULL;
    if (!from->blocks && !w->status) {
        if (w->is_pending) hki_py_order_leave(w);
        return hki_py_ref(hki_py_object(w));
    }
    PyObject *result = hki_py_work_wait(w);
    if (HKI_UNLIKELY(w->is_pending)) interrupt(c);
    if (result && w->keeps_operands && HKI_UNLIKELY(hki_py_is_interrupted())) {
        put_back(c);
        hki_py_clear(&result);
    }
    if (!result || (from->operation != HKI_PY_RECV && from->operation != HKI_PY_RECV_MAX))
        return result;
    Py_DecRef(result);
    return hki_py_ref(w->source_object);
}

PyObject *hki_py_run(hki_py_call *from)
{
    hki_py_work *w = hki_py_work_get(from->queue, from->blocks);
    if (!w) return NULL;
    prepared_call c; /* zeroing all of it at once compiles to a slow string instruction */
    c.from = from;
    c.work = w;
    c.operation = from->operation;
    c.call = (hk_call){sizeof c.call, .root = from->peer, .try_now = from->blocks,
                       .comm = from->queue->comm};
    c.options = no_options;
    c.options.tag = from->tag;
    c.bytes = 0;
    c.counts = NULL;
    c.source = from->peer;
    PyObject *result = run(&c);
    hki_py_work_put(w);
    return result;
}

PyObject *hki_py_run_step(hki_py_call *outer, hki_py_call *step)
{
    PyObject *result = hki_py_run(step);
    outer->has_issued |= step->has_issued;
    return result;
}

bool hki_py_defer_error(hki_py_call *c)
{
    if (PyErr_ExceptionMatches(PyExc_KeyboardInterrupt)) {
        c->has_issued = true;
        return false;
    }
    PyErr_Fetch(&c->error[0], &c->error[1], &c->error[2]);
    PyErr_NormalizeException(&c->error[0], &c->error[1], &c->error[2]);
    return true;
}

bool hki_py_transfer(hki_py_call *outer, int operation, PyObject *array, PyObject *out, int peer,
                     int tag)
{
    hki_py_call step = hki_py_step(outer, operation, array, peer, tag);
    step.arguments[P_OUT] = out;
    return hki_py_drop(hki_py_run_step(outer, &step));
}
