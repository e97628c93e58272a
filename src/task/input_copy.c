/* SPDX-License-Identifier: Apache-2.0
 * Copies the inputs of pending calls that other calls would overwrite. */
#include "task/input_copy.h"

typedef hk_request *finder(hki_tasks *, const void *memory, size_t bytes);

static hk_request *find_in_engine(hki_tasks *own, finder *find, const void *memory, size_t bytes)
{
    hk_request *t = find(own, memory, bytes);
    if (own->engine->unfinished == own->unfinished) return t;
    for (const hki_poller *p = own->engine->pollers; p && !t; p = p->next)
        if (p->tasks && p->tasks != own && p->tasks->unfinished) t = find(p->tasks, memory, bytes);
    return t;
}

static bool has_run(const hk_request *t)
{
    return t->kind == HKI_TASK_COLLECTIVE && (t->started || t->sends_first);
}

/* Returns whether a transport, a peer or a worker may have a pointer into the input. */
static bool is_lent(const hk_request *t)
{
    if (t->kind == HKI_TASK_SEND) return t->p2p == HKI_P2P_MOVING;
    if (!has_run(t)) return false;
    const hki_run *r = &t->run;
    return t->is_split || (r->lends >> HKI_IN & 1 && r->last_lent &&
                           !r->port->ops->settled(r->port, r->last_lent, true));
}

static hk_status copy_input(hk_request *t)
{
    uint8_t *copy = hki_alloc_unset(t->in_bytes);
    if (!copy) return HK_NO_MEMORY;
    hki_dependency_replace_input(t, memcpy(copy, t->in, t->in_bytes));
    if (has_run(t)) t->run.base[HKI_IN] = copy;
    return HK_OK;
}

bool hki_input_copy_detach(hk_request *t) { return !is_lent(t) && !copy_input(t); }

static hk_status release(hki_tasks *tasks, finder *find, const void *memory, size_t bytes)
{
    for (;;) {
        hk_request *reader = find_in_engine(tasks, find, memory, bytes);
        if (!reader) return HK_OK;
        if (is_lent(reader)) {
            tasks->engine->polls = true;
            return HK_WAIT_EXPIRED;
        }
        if (copy_input(reader)) return HK_NO_MEMORY;
    }
}

static hk_request *find_reader(hki_tasks *tasks, const void *memory, size_t bytes)
{
    hk_request *send = hki_dependency_find_send(tasks, memory, bytes);
    return send ? send : hki_dependency_find_early_reader(tasks, memory, bytes);
}

hk_request *hki_input_copy_find(hki_tasks *tasks, const void *memory, size_t bytes)
{
    return find_in_engine(tasks, find_reader, memory, bytes);
}

hk_status hki_input_copy_release(hki_tasks *tasks, const void *memory, size_t bytes)
{
    return release(tasks, find_reader, memory, bytes);
}

static bool succeeds(hki_tasks *tasks, hk_status status)
{
    if (status == HK_NO_MEMORY)
        hki_record_own_fault(tasks, "has no memory to copy the input of a pending call: wait for "
                                    "it before another call writes that buffer");
    return !status;
}

bool hki_input_copy_if_written(hk_request *t)
{
    return !find_in_engine(t->tasks, hki_dependency_find_writer, t->in, t->in_bytes) ||
           !(t->is_independent || hki_dependency_is_early_reader(t)) ||
           succeeds(t->tasks, copy_input(t));
}

bool hki_input_copy_resolve(hk_request *t, size_t written_bytes)
{
    if (!written_bytes) return !t->is_independent || hki_input_copy_if_written(t);
    finder *find = t->is_independent ? find_reader : hki_dependency_find_send;
    for (uint32_t i = 0; i < hki_task_ranges(t, HKI_OUT); i++) {
        const hki_memory_range out = hki_task_range(t, HKI_OUT, i);
        if (!succeeds(t->tasks, release(t->tasks, find, out.at, out.bytes))) return false;
    }
    return true;
}
