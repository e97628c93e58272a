/* SPDX-License-Identifier: Apache-2.0
 *
 * An operation with its buffers (hocket.Work), and the pending ones of a communicator.
 *
 * A work is pending from before it is issued until it has been settled. Its queue keeps it alive
 * meanwhile, and Handle.destroy frees the communicator only once the closed queue is empty. A
 * thread claims a work before it gives up the GIL with its request. */
#ifndef HKI_BINDING_WORK_H
#define HKI_BINDING_WORK_H

#include "binding/array.h"
#include "task/tree.h"

/* Contiguous memory that stands in for an array. */
typedef struct hki_py_staging {
    size_t capacity;
    hki_strided array;
    _Alignas(HKI_LINE) uint8_t data[];
} hki_py_staging;

enum { HKI_PY_READS = 1, HKI_PY_WRITES = 2 };

typedef struct hki_py_operand {
    hki_py_owner owner;
    hki_py_staging *staging;
    void *data;
    size_t bytes;
    int access;                    /* what the work has yet to do with the program's memory */
    struct hki_py_access *indexed; /* its entry in the queue's index, or NULL */
} hki_py_operand;

/* See integers.h. */
typedef struct hki_py_integers {
    int64_t *result; /* NULL: it is another call, or this rank has no result */
    hk_redop op;
    int ranks; /* whose values count */
} hki_py_integers;

enum { HKI_PY_IN, HKI_PY_OUT, HKI_PY_EXTRA, HKI_PY_OPERANDS };
enum { HKI_PY_IDLE_STAGINGS = 2 * HKI_PY_OPERANDS };

typedef struct hki_py_queue {
    hk_comm *comm;
    PyObject *handle, *requests; /* borrowed: the Handle that owns it, and that one's _pending */
    int rank, ranks;
    bool is_open;
    bool spins;           /* a short wait keeps the GIL, which can take 5 ms to get back */
    uint32_t interrupted; /* pending collectives whose blocking call has raised */
    struct hki_py_work *first, *last;
    struct hki_py_work *spare;                      /* for the next blocking call */
    hki_py_staging *stagings[HKI_PY_IDLE_STAGINGS]; /* small unused ones, or NULL */
    uint64_t calls;
    hki_tree_node *index; /* of the pending works' memory: see order.c */
    uint64_t indexed;
    bool has_index;
} hki_py_queue;

typedef struct hki_py_work {
    hk_request *request;
    hki_py_queue *queue;
    struct hki_py_work *previous, *next;
    PyObject *handle, *result, *failure, *source_object;
    hk_status status;
    int source;
    hki_py_element opaque;   /* the call's element if that is of kind 'V'; else 0 */
    const void *label;       /* the sender's hki_py_label, unaligned; NULL if none is expected */
    hki_py_form result_form; /* of a scalar result, which is built at the end */
    int result_items;        /* not 0: it is a list of so many */
    hki_py_integers integers;
    uint64_t number;   /* among the queue's calls */
    unsigned deferred; /* a bit for each operand that is staged only when the call starts */
    _Atomic uint32_t claim;
    unsigned long issuer, waiter; /* this line and the next: see _pending.Call */
    bool sends, is_collective;
    bool is_staged, is_large;
    bool keeps_operands; /* until its method returns, which may have to put a message back */
    bool must_be_exact;  /* the result of Python integers goes into an array */
    bool is_pending, is_in_call, is_copied_back;
    bool spins;       /* see hki_py_queue */
    bool is_shared;   /* others may refer to it, so it cannot become the spare */
    bool is_returned; /* by a wait */
    hki_py_operand operands[HKI_PY_OPERANDS];
} hki_py_work;

static inline bool hki_py_has_expected_label(const hki_py_work *w)
{
    hki_py_element sent = w->opaque;
    if (w->label) memcpy(&sent, w->label, sizeof sent);
    return sent.bits == w->opaque.bits;
}

/* Creates both types. */
bool hki_py_work_init(void);
/* Takes (handle, address of its hk_comm, its _pending). */
PyObject *hki_py_queue_new(PyObject *module, PyObject *arguments);

/* Returns a new reference, for hki_py_work_put. */
hki_py_work *hki_py_work_get(hki_py_queue *, bool blocks);
void hki_py_work_put(hki_py_work *);

/* Makes the work pending and claimed, unless the communicator is closed. */
bool hki_py_work_begin(hki_py_work *);
void hki_py_work_claim(hki_py_work *);
/* Drops the claim after a call of the library. Settles the work if it has no request. */
bool hki_py_work_end(hki_py_work *, hk_status);
/* Returns the result, or raises the failure. Ctrl-C leaves the work pending. */
PyObject *hki_py_work_wait(hki_py_work *);
/* Runs the handlers of pending signals, and returns whether one has raised. Python would do so just
 * after the call, and drop its result. */
bool hki_py_is_interrupted(void);
/* Both take (works, seconds or None). */
PyObject *hki_py_wait_all(PyObject *module, PyObject *arguments);
PyObject *hki_py_wait_any(PyObject *module, PyObject *arguments);

/* Converts seconds, or None to UINT64_MAX. */
bool hki_py_microseconds(PyObject *seconds, uint64_t *us);

#endif
