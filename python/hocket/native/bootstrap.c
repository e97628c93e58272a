/* SPDX-License-Identifier: Apache-2.0
 * Steers the creation of communicators, and reads what they have found out. */
#include "functions.h"

#include "bootstrap/rendezvous.h"
#include "comm/lifecycle.h"
#include "comm/link_model.h"
#include "comm/sites.h"

/* Works as hk_id_create, but opens no port: all ranks must be in this network namespace. */
static hk_status id_create_local(hk_id *id)
{
    const int r = hki_id_create_for(id, true);
    if (r >= 0) return HK_OK;
    return hki_error(NULL, r == -ENOMEM ? HK_NO_MEMORY : HK_SYSTEM,
                     "cannot listen on a local socket: %s", strerror(-r));
}

/* Makes a communicator sum as if hk_comm_create_group had made it from these ranks of `parent`.
 * Without a parent it sums as a whole job does. All its ranks call this before they issue a sum. */
static hk_status set_parent(hk_comm *comm, hk_comm *parent, const int *ranks)
{
    uint32_t members[comm->layout->ranks];
    for (uint32_t i = 0; parent && i < comm->layout->ranks; i++)
        members[i] = (uint32_t)(parent->routes.peers[ranks[i]] - parent->peer_block->peer);
    hki_lock_take(&comm->engine->lock);
    if (!parent) comm->peer_block->is_subgroup = false;
    const bool ok = hki_comm_set_model(comm, parent ? parent->peer_block : NULL, members);
    hki_lock_give(&comm->engine->lock);
    return ok ? HK_OK : hki_error(comm, HK_NO_MEMORY, "out of memory for a group");
}

/* For a caller that waits for ranks outside of hocket. Returns the communicator's status, after
 * breaking it if another rank has reported a failure, or one of this host has crashed. */
static hk_status check_ranks(hk_comm *comm)
{
    hk_status status = hki_comm_usable(comm);
    if (status) return status;
    hki_lock_take(&comm->engine->lock);
    const uint64_t now_us = hki_now_us();
    const uint32_t dead = hki_failure_dead_on_host(&comm->failure, &comm->tasks, now_us);
    hki_comm_check(comm, now_us); /* that rank may have reported another cause */
    if (dead != UINT32_MAX && !hki_comm_status(comm))
        hki_failure_break(&comm->failure, &comm->tasks, HK_PEER_LOST, dead, NULL, now_us);
    status = hki_comm_poll_failure(comm, 0);
    hki_lock_give(&comm->engine->lock);
    return status;
}

/* Returns the number of a rank's host, or -1 if there is no such rank. */
static int host_of(hk_comm *comm, int rank)
{
    return (uint32_t)rank < comm->layout->ranks ? (int)comm->layout->host[rank] : -1;
}

/* Returns the number of the site that a rank has declared, or 0. */
static uint32_t declared_site(hk_comm *comm, int rank)
{
    hki_site site;
    return hki_site_of(comm, rank, &site) && site.is_declared ? site.number : 0;
}

/* Returns what a rank has passed to hki_comm_set_bootstrap_flags, or 0 if there is no such rank. */
static uint32_t flags_of(hk_comm *comm, int rank)
{
    return (uint32_t)rank < comm->layout->ranks ? comm->routes.peers[rank]->flags : 0;
}

/* Returns the codec that `wire` selects for `op`, the same on all ranks. Or returns NULL, and sets
 * `why` to a static text. */
static const char *codec(hk_comm *comm, const char *op, const char *wire, const char **why)
{
    hki_op operation;
    hki_wire format;
    *why = "there is no such collective or wire format";
    if (!hki_op_parse(op, &operation) || !hki_op_is_collective(operation) ||
        !hki_wire_parse(wire, &format))
        return NULL;
    *why = hki_wire_objection(comm, operation, &format);
    return *why ? NULL : format.codec->name;
}

typedef struct oob_callback {
    PyObject *function;
    PyThreadState *thread;
    size_t ranks;
} oob_callback;

static int oob_all_gather(const void *send, void *recv, size_t bytes, void *arg)
{
    oob_callback *c = arg;
    PyEval_RestoreThread(c->thread);
    const bool ok = !PyErr_Occurred() &&
                    hki_py_drop(PyObject_CallFunction(
                        c->function, "NN", PyBytes_FromStringAndSize(send, (Py_ssize_t)bytes),
                        PyMemoryView_FromMemory(recv, (Py_ssize_t)(c->ranks * bytes),
                                                PyBUF_WRITE)));
    PyEval_SaveThread();
    return !ok;
}

/* hk_comm_create_oob for a function(send, recv), whose exception stays set. It needs the GIL. */
static hk_status create_oob(hk_comm **comm, int ranks, int rank, PyObject *function,
                            const hk_config *config)
{
    oob_callback callback = {function, PyEval_SaveThread(), (size_t)ranks};
    const hk_status status = hk_comm_create_oob(comm, ranks, rank, oob_all_gather, &callback,
                                                config);
    PyEval_RestoreThread(callback.thread);
    return status;
}

#define FUNCTIONS(X)                                                                               \
    X(INT, id_create_local, P0)                                                                    \
    X(INT, set_parent, P0, P1, P2)                                                                 \
    X(INT, check_ranks, P0)                                                                        \
    X(INT, host_of, P0, N1)                                                                        \
    X(INT, declared_site, P0, N1)                                                                  \
    X(INT, flags_of, P0, N1)                                                                       \
    X(TEXT, codec, P0, P1, P2, P3)                                                                 \
    X(INT, create_oob, P0, N1, N2, O3, P4)
HKI_PY_TABLE(hki_py_bootstrap_functions, FUNCTIONS);
