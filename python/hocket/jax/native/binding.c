/* SPDX-License-Identifier: Apache-2.0
 * Connects the handler to Python and to the flight record. */
#include "functions.h"

#include "announcements.h"
#include "comm/comm.h"
#include "diag/tag_names.h"

void name_tag(hk_comm *comm, int tag, const char *name)
{
    hki_tag_name_set(&comm->engine->recorder, tag, name);
}

PyObject *hki_py_xla_handler(PyObject *module, PyObject *unused)
{
    return PyCapsule_New(hki_xla_call, NULL, NULL);
}

static bool xla_has_threads(void) { return hki_xla_has_threads; }
static void xla_set_has_threads(bool has) { hki_xla_has_threads = has; }

#define FUNCTIONS(X)                                                                               \
    X(VOID, hki_xla_attach, N0, P1, P2)                                                            \
    X(VOID, hki_xla_detach, )                                                                      \
    X(INT, hki_xla_add_worker_key, N0)                                                             \
    X(INT, xla_has_threads, )                                                                      \
    X(VOID, xla_set_has_threads, N0)
HKI_PY_TABLE(hki_py_xla_functions, FUNCTIONS);
