/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/call_site.h"

#include "comm/comm.h"
#include "monitor/stack.h"

typedef struct cached_site {
    uint64_t key;
    const hk_call_site *site;
    PyObject *owner; /* of the site, and of the code objects whose addresses are in the key */
} cached_site;

#define SITE_BITS 9

static cached_site sites[1 << SITE_BITS];
static struct {
    const hk_comm *comm;
    uint64_t key, nsites; /* the PyTorch extension records sites too */
} last;

static bool load(cached_site *entry, uint64_t key)
{
    PyObject *owner = HKI_PY_HOOK("site", "K", key);
    if (!owner) return false;
    PyObject *evicted = entry->owner;
    *entry = (cached_site){key, (void *)PyByteArray_AsString(PyTuple_GetItem(owner, 0)), owner};
    Py_DecRef(evicted);
    return true;
}

bool hki_py_record_call_site(hk_comm *comm, const bool *is_open)
{
    const uint64_t key = hki_python_stack_key();
    cached_site *entry = &sites[key >> (64 - SITE_BITS)];
    while (HKI_UNLIKELY(entry->key != key || !entry->owner))
        if (!load(entry, key)) return false;
    if (!*is_open || hki_comm_usable(comm)) return true;
    const hk_flight_context *context = &comm->engine->recorder.record->context;
    if (last.comm == comm && last.key == key && last.nsites == context->nsites) return true;
    hk_tool_call_site(comm, entry->site, "");
    last.comm = comm;
    last.key = key;
    last.nsites = context->nsites;
    return true;
}

void hki_py_forget_call_site(void) { last.comm = NULL; }
