/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/objects.h"

#include "binding/interrupt.h"

#include <stdio.h>

#define HEADER_BYTES 256            /* of a collective, which sends all of them */
#define P2P_HEADER_BYTES (32 << 10) /* at most */
#define IN_BAND_BYTES 8192          /* a smaller buffer is copied faster than a message is sent */
#define PROTOCOL 5
#define PICKLE_START "\x80\x05"
#define ANNOUNCEMENT 0x6a626f68
#define REFUSAL '!' /* starts a header that holds the sender's error instead of an object */
#define ALL_PEERS (-1)

typedef struct object_announcement {
    uint32_t magic;
    int32_t tag; /* of the parts. Threads that receive at once thus cannot take each other's */
    uint64_t pickle_bytes, buffers;
} object_announcement;

/* The pointers are references. `buffers` is a list. */
typedef struct pickled_object {
    PyObject *pickle, *buffers, *refusal;
    int sender;
} pickled_object;

static struct {
    PyObject *module, *dumps_name, *dumps_keywords, *loads;
} pickle;

static bool find_pickle(void)
{
    if (pickle.loads) return true;
    PyObject *found = HKI_PY_HOOK("pickling", NULL); /* kept for good */
    return found && PyArg_ParseTuple(found, "OOOO", &pickle.module, &pickle.dumps_name,
                                     &pickle.dumps_keywords, &pickle.loads);
}

static void release(pickled_object *p)
{
    hki_py_clear(&p->pickle);
    hki_py_clear(&p->buffers);
    hki_py_clear(&p->refusal);
}

static PyObject *new_bytearray(size_t bytes)
{
    return PyByteArray_FromStringAndSize(NULL, (ptrdiff_t)bytes);
}

/* ---- Senders */

/* The buffer_callback of pickle.dumps. */
static PyObject *keep_large_buffer(PyObject *list, PyObject *buffer)
{
    PyObject *view = PyObject_CallMethod(buffer, "raw", NULL);
    if (!view) return NULL;
    const bool is_in_band = PyObject_Size(view) < IN_BAND_BYTES;
    if (!(is_in_band ? hki_py_drop(view) : hki_py_append(list, view))) return NULL;
    return PyBool_FromLong(is_in_band);
}

static bool dump(PyObject *object, pickled_object *p)
{
    static PyMethodDef keep = {"keep_large_buffer", keep_large_buffer, METH_O, NULL};
    if (!find_pickle() || !(p->buffers = PyList_New(0))) return false;
    PyObject *arguments[] = {pickle.module, object ? object : Py_None,
                             PyLong_FromLongLong(PROTOCOL),
                             PyCFunction_NewEx(&keep, p->buffers, NULL)};
    if (arguments[3])
        p->pickle = PyObject_VectorcallMethod(pickle.dumps_name, arguments, 3,
                                              pickle.dumps_keywords);
    Py_DecRef(arguments[2]);
    Py_DecRef(arguments[3]);
    return p->pickle != NULL;
}

/* Replaces the views of the object's arrays by copies. */
static bool copy_buffers(const pickled_object *p)
{
    for (ptrdiff_t i = 0; i < PyList_Size(p->buffers); i++) {
        PyObject *copy = PyByteArray_FromObject(PyList_GetItem(p->buffers, i));
        if (!copy || PyList_SetItem(p->buffers, i, copy)) return false;
    }
    return true;
}

static bool fits(const pickled_object *p, ptrdiff_t bytes)
{
    return !PyList_Size(p->buffers) && PyBytes_Size(p->pickle) <= bytes;
}

static object_announcement announce(const pickled_object *p)
{
    static int32_t number;
    number = number % HKI_PY_PART_TAGS + 1;
    return (object_announcement){ANNOUNCEMENT, HKI_PY_COLLECTIVE_TAG + number,
                                 (uint64_t)PyBytes_Size(p->pickle),
                                 (uint64_t)PyList_Size(p->buffers)};
}

static bool add_message(PyObject **messages, PyObject *data, int peer, int tag)
{
    if (!*messages) *messages = PyList_New(0);
    return *messages && hki_py_append(*messages, Py_BuildValue("Oii", data, peer, tag));
}

/* Adds the parts to the list of an HKI_PY_SEND_LIST, which it creates if need be. */
static bool add_parts(PyObject **messages, const pickled_object *p, int peer, int tag)
{
    const ptrdiff_t n = p->buffers ? PyList_Size(p->buffers) : 0;
    if (!add_message(messages, p->pickle, peer, tag)) return false;
    if (!n) return true;
    PyObject *lengths = PyBytes_FromStringAndSize(NULL, n * (ptrdiff_t)sizeof(uint64_t));
    bool ok = lengths && add_message(messages, lengths, peer, tag);
    for (ptrdiff_t i = 0; ok && i < n; i++) {
        PyObject *buffer = PyList_GetItem(p->buffers, i);
        const uint64_t bytes = (uint64_t)PyObject_Size(buffer);
        memcpy(PyBytes_AsString(lengths) + (size_t)i * sizeof bytes, &bytes, sizeof bytes);
        ok = add_message(messages, buffer, peer, tag);
    }
    Py_DecRef(lengths);
    return ok;
}

/* Writes the header of a collective, and adds any parts as messages to `peer` or ALL_PEERS. Unless
 * `own` is NULL, it gets the pickle. */
static bool pack(const hki_py_call *c, PyObject *object, char *header, PyObject **messages,
                 int peer, pickled_object *own)
{
    pickled_object p = {0};
    bool ok = dump(object, &p);
    if (ok && fits(&p, HEADER_BYTES)) {
        memcpy(header, PyBytes_AsString(p.pickle), (size_t)PyBytes_Size(p.pickle));
    } else if (ok) {
        const object_announcement a = announce(&p);
        memcpy(header, &a, sizeof a);
        if (peer != ALL_PEERS) ok = add_parts(messages, &p, peer, a.tag);
        for (int r = 0; ok && peer == ALL_PEERS && r < c->queue->ranks; r++)
            ok = r == c->queue->rank || add_parts(messages, &p, r, a.tag);
    }
    if (ok && own)
        *own = p;
    else
        release(&p);
    return ok;
}

static char *header_at(PyObject *headers, int i)
{
    return PyByteArray_AsString(headers) + (size_t)i * HEADER_BYTES;
}

/* After an exception, sends it in the n headers, in place of any objects and their parts. */
static bool refuse(hki_py_call *c, PyObject *headers, int n, PyObject **messages)
{
    if (!hki_py_defer_error(c)) return false;
    hki_py_clear(messages);
    PyObject *reason = HKI_PY_HOOK("reason", "(O)", c->error[1]);
    if (!reason) PyErr_Clear();
    for (int i = 0; i < n; i++)
        snprintf(header_at(headers, i), HEADER_BYTES, "%c%s", REFUSAL,
                 reason ? PyBytes_AsString(reason) : "an exception");
    Py_DecRef(reason);
    return true;
}

static bool pack_one(hki_py_call *c, PyObject *object, PyObject *header, PyObject **messages,
                     int peer, pickled_object *own)
{
    return pack(c, object, header_at(header, 0), messages, peer, own) ||
           refuse(c, header, 1, messages);
}

/* Returns a bytearray of so many zeroed headers. pickle.loads ignores the padding. */
static PyObject *new_headers(int n)
{
    PyObject *headers = new_bytearray((size_t)n * HEADER_BYTES);
    if (headers) memset(PyByteArray_AsString(headers), 0, (size_t)n * HEADER_BYTES);
    return headers;
}

/* ---- Receivers */

/* Returns a bytearray. `operation` is HKI_PY_RECV or HK_BROADCAST. */
static PyObject *receive_part(hki_py_call *c, int operation, uint64_t bytes, int peer, int tag)
{
    PyObject *part = bytes > PTRDIFF_MAX ? PyErr_NoMemory() : new_bytearray(bytes);
    if (part &&
        !hki_py_transfer(c, operation, part, NULL, peer, operation == HKI_PY_RECV ? tag : 0))
        hki_py_clear(&part);
    return part;
}

/* Takes header i of the bytearray, and gets the parts that it announces. */
static bool receive(hki_py_call *c, int operation, PyObject *headers, int i, int peer,
                    pickled_object *p)
{
    const char *header = header_at(headers, i);
    p->sender = peer;
    if (*header == REFUSAL && c->operation != HKI_PY_RECV) {
        p->refusal = PyBytes_FromStringAndSize(header + 1, HEADER_BYTES - 1);
        return p->refusal != NULL;
    }
    if (memcmp(header, PICKLE_START, strlen(PICKLE_START)) == 0) {
        p->pickle = i ? PyBytes_FromStringAndSize(header, HEADER_BYTES) : hki_py_ref(headers);
        return p->pickle != NULL;
    }
    object_announcement a;
    memcpy(&a, header, sizeof a);
    if (a.magic != ANNOUNCEMENT || a.buffers > INT32_MAX)
        return HKI_PY_INVALID(c->context, "rank %d has sent no object: make matching calls", peer);
    if (!(p->pickle = receive_part(c, operation, a.pickle_bytes, peer, a.tag))) return false;
    if (!a.buffers) return true;
    PyObject *lengths = receive_part(c, operation, a.buffers * sizeof(uint64_t), peer, a.tag);
    bool ok = lengths && (p->buffers = PyList_New(0));
    for (uint64_t k = 0, bytes; ok && k < a.buffers; k++) {
        memcpy(&bytes, PyByteArray_AsString(lengths) + k * sizeof bytes, sizeof bytes);
        ok = hki_py_append(p->buffers, receive_part(c, operation, bytes, peer, a.tag));
    }
    Py_DecRef(lengths);
    return ok;
}

/* Call it after the last operation: an exception here leaves the ranks in step. */
static PyObject *load(hki_py_call *c, const pickled_object *p)
{
    c->has_issued = false;
    if (p->refusal) {
        hki_py_raise(hki_py_state.invalid, c->context, "rank %d could not send its argument: %s",
                     p->sender, PyBytes_AsString(p->refusal));
        return NULL;
    }
    if (p->buffers && PyList_Size(p->buffers))
        return HKI_PY_HOOK("loads", "OO", p->pickle, p->buffers);
    return find_pickle() ? PyObject_CallFunctionObjArgs(pickle.loads, p->pickle, NULL) : NULL;
}

/* `own` is empty if the method is about to raise the error of its pickling. */
static PyObject *load_own(hki_py_call *c, const pickled_object *own)
{
    c->has_issued = false;
    return !own->pickle ? hki_py_ref(Py_None) : copy_buffers(own) ? load(c, own) : NULL;
}

static PyObject *receive_one(hki_py_call *c, int operation, PyObject *header, int peer)
{
    pickled_object p = {0};
    PyObject *object = receive(c, operation, header, 0, peer, &p) ? load(c, &p) : NULL;
    release(&p);
    return object;
}

/* Returns the list of all ranks' objects. `sends` is this rank's Work, or NULL. */
static PyObject *receive_each(hki_py_call *c, PyObject *headers, PyObject *sends,
                              const pickled_object *own)
{
    const int rank = c->queue->rank, ranks = c->queue->ranks;
    pickled_object *each = hki_alloc_unaligned((size_t)ranks * sizeof *each);
    if (!each) return PyErr_NoMemory();
    bool ok = true;
    for (int i = 1; ok && i < ranks; i++) {
        const int peer = (rank + i) % ranks;
        ok = receive(c, HKI_PY_RECV, headers, peer, peer, &each[peer]);
    }
    ok = ok && (!sends || hki_py_drop(hki_py_work_wait(hki_py_body(sends))));
    PyObject *list = ok ? PyList_New(0) : NULL;
    for (int r = 0; r < ranks; r++) {
        if (list && !hki_py_append(list, r == rank ? load_own(c, own) : load(c, &each[r])))
            hki_py_clear(&list);
        release(&each[r]);
    }
    hki_free(each);
    return list;
}

/* ---- Methods */

static bool broadcast_parts(hki_py_call *c, PyObject *messages)
{
    for (ptrdiff_t i = 0; messages && i < PyList_Size(messages); i++) {
        PyObject *part = PyTuple_GetItem(PyList_GetItem(messages, i), 0);
        if (!hki_py_transfer(c, HK_BROADCAST, part, NULL, c->peer, 0)) return false;
    }
    return true;
}

PyObject *hki_py_broadcast_object(hki_py_call *c)
{
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer)) return NULL;
    const bool is_root = c->queue->rank == c->peer;
    PyObject *object = c->arguments[P_OBJ] ? c->arguments[P_OBJ] : Py_None;
    PyObject *header = new_headers(1), *messages = NULL, *result = NULL;
    pickled_object own = {0};
    if (header && (!is_root || pack_one(c, object, header, &messages, c->peer, &own)) &&
        hki_py_transfer(c, HK_BROADCAST, header, NULL, c->peer, 0) && broadcast_parts(c, messages))
        result = is_root ? load_own(c, &own) : receive_one(c, HK_BROADCAST, header, c->peer);
    release(&own);
    Py_DecRef(messages);
    Py_DecRef(header);
    return result;
}

/* Returns the Work of the messages if it does not block. */
static PyObject *send_list(hki_py_call *c, PyObject *messages, bool blocks)
{
    hki_py_call step = hki_py_step(c, HKI_PY_SEND_LIST, messages, 0, 0);
    step.blocks = blocks;
    return hki_py_run_step(c, &step);
}

PyObject *hki_py_gather_object(hki_py_call *c)
{
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer)) return NULL;
    const bool is_all = c->operation == HK_ALL_GATHER,
               is_root = !is_all && c->queue->rank == c->peer;
    const bool receives = is_all || is_root;
    PyObject *header = new_headers(1), *headers = receives ? new_headers(c->queue->ranks) : NULL;
    PyObject *messages = NULL, *sends = NULL, *result = NULL;
    pickled_object own = {0};
    if (header && (headers || !receives) &&
        (is_root ? dump(c->arguments[P_OBJ], &own) || hki_py_defer_error(c)
                 : pack_one(c, c->arguments[P_OBJ], header, &messages, is_all ? ALL_PEERS : c->peer,
                            &own)) &&
        hki_py_transfer(c, c->operation, header, headers, c->peer, 0) &&
        (!messages || (sends = send_list(c, messages, !receives))))
        result = receives ? receive_each(c, headers, sends, &own) : hki_py_ref(Py_None);
    release(&own);
    Py_DecRef(sends);
    Py_DecRef(messages);
    Py_DecRef(headers);
    Py_DecRef(header);
    return result;
}

PyObject *hki_py_scatter_entries(hki_py_call *c, PyObject *tuple, bool copies)
{
    const bool is_root = c->queue->rank == c->peer;
    PyObject *header = new_headers(1), *headers = is_root ? new_headers(c->queue->ranks) : NULL;
    PyObject *messages = NULL, *result = NULL;
    bool ok = header && (headers || !is_root), is_packed = !is_root || tuple;
    pickled_object own = {0};
    for (int r = 0; ok && tuple && is_packed && r < c->queue->ranks; r++) {
        PyObject *entry = PyTuple_GetItem(tuple, r);
        is_packed = r == c->peer ? !copies || dump(entry, &own)
                                 : pack(c, entry, header_at(headers, r), &messages, r, NULL);
    }
    ok = ok && (is_packed || refuse(c, headers, c->queue->ranks, &messages));
    if (ok && hki_py_transfer(c, HK_SCATTER, headers, header, c->peer, 0) &&
        (!messages || hki_py_drop(send_list(c, messages, true))))
        result = !tuple || !is_packed ? receive_one(c, HKI_PY_RECV, header, c->peer)
                 : copies             ? load_own(c, &own)
                                      : hki_py_ref(PyTuple_GetItem(tuple, c->peer));
    release(&own);
    Py_DecRef(messages);
    Py_DecRef(headers);
    Py_DecRef(header);
    return result;
}

PyObject *hki_py_scatter_object(hki_py_call *c)
{
    if (!hki_py_read_rank(c, P_ROOT, 0, &c->peer)) return NULL;
    PyObject *tuple = c->queue->rank == c->peer ? hki_py_read_entries(c, P_OBJECTS) : NULL;
    PyObject *result = hki_py_scatter_entries(c, tuple, true);
    Py_DecRef(tuple);
    return result;
}

static PyObject *send_pickled(hki_py_call *c, const pickled_object *p)
{
    if (fits(p, P2P_HEADER_BYTES)) {
        hki_py_call step = hki_py_step(c, HKI_PY_SEND, p->pickle, c->peer, c->tag);
        step.blocks = c->blocks;
        return hki_py_run_step(c, &step);
    }
    const object_announcement a = announce(p);
    PyObject *header = PyBytes_FromStringAndSize((const char *)&a, sizeof a);
    PyObject *messages = NULL, *result = NULL;
    if (header && add_message(&messages, header, c->peer, c->tag) &&
        add_parts(&messages, p, c->peer, a.tag))
        result = send_list(c, messages, c->blocks);
    Py_DecRef(messages);
    Py_DecRef(header);
    return result;
}

PyObject *hki_py_send_object(hki_py_call *c)
{
    pickled_object p = {0};
    const bool ok = hki_py_read_rank(c, P_PEER, 0, &c->peer) &&
                    hki_py_read_int(c, P_TAG, &c->tag) && dump(c->arguments[P_OBJ], &p) &&
                    (c->blocks || copy_buffers(&p));
    PyObject *result = ok ? send_pickled(c, &p) : NULL;
    release(&p);
    return result;
}

/* Leaves a received object to the next recv_object. The exception stays set. */
static void put_back(hki_py_call *c, const pickled_object *p, PyObject *header)
{
    PyObject *error[3], *messages = NULL;
    PyErr_Fetch(&error[0], &error[1], &error[2]);
    object_announcement a;
    memcpy(&a, header_at(header, 0), sizeof a);
    c->has_issued = !add_message(&messages, header, p->sender, c->tag) ||
                    (p->pickle != header && !add_parts(&messages, p, p->sender, a.tag));
    for (ptrdiff_t i = c->has_issued ? 0 : PyList_Size(messages); i--;) {
        Py_buffer buffer;
        int peer, tag;
        hki_py_read_message(messages, i, &buffer, &peer, &tag);
        hki_py_interrupt_put_back(c->queue, buffer.buf, (size_t)buffer.len, HK_U8, peer, tag);
        PyBuffer_Release(&buffer);
    }
    Py_DecRef(messages);
    PyErr_Restore(error[0], error[1], error[2]);
}

/* Returns whether a failed unpickling succeeds the second time: a signal's handler raised. */
static bool is_loadable(hki_py_call *c, const pickled_object *p)
{
    PyObject *error[3];
    PyErr_Fetch(&error[0], &error[1], &error[2]);
    const bool is = hki_py_drop(load(c, p));
    PyErr_Restore(error[0], error[1], error[2]);
    return is;
}

static PyObject *receive_or_put_back(hki_py_call *c, PyObject *header, int source)
{
    pickled_object p = {0};
    PyObject *object = NULL;
    if (receive(c, HKI_PY_RECV, header, 0, source, &p) &&
        ((object = load(c, &p)) ? hki_py_is_interrupted() : is_loadable(c, &p))) {
        put_back(c, &p, header);
        hki_py_clear(&object);
    }
    release(&p);
    return object;
}

PyObject *hki_py_recv_object(hki_py_call *c)
{
    PyObject *wants_source = c->arguments[P_RETURN_SOURCE];
    const int returns_source = wants_source ? PyObject_IsTrue(wants_source) : 0;
    if (returns_source < 0 || !hki_py_read_rank(c, P_PEER, HK_ANY_SOURCE, &c->peer) ||
        !hki_py_read_int(c, P_TAG, &c->tag))
        return NULL;
    PyObject *header = new_bytearray(P2P_HEADER_BYTES);
    if (!header) return NULL;
    memset(header_at(header, 0), 0, sizeof(object_announcement));
    hki_py_call step = hki_py_step(c, HKI_PY_RECV_MAX, header, c->peer, c->tag);
    step.is_first = true;
    const int source = (int)hki_py_take_number(hki_py_run_step(c, &step));
    PyObject *object = source < 0 ? NULL : receive_or_put_back(c, header, source);
    Py_DecRef(header);
    return object && returns_source ? Py_BuildValue("Ni", object, source) : object;
}
