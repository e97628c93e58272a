/* SPDX-License-Identifier: Apache-2.0 */
#include "binding/staging.h"

#include "os/pool.h"

void *hki_py_work_stage(hki_py_work *w, int operand, size_t bytes)
{
    hki_py_staging **idle = w->queue->stagings, *s = NULL;
    for (size_t i = 0; !s && i < HKI_PY_IDLE_STAGINGS; i++) {
        if (!idle[i] || idle[i]->capacity < bytes || idle[i]->capacity > 2 * bytes + sizeof *s)
            continue;
        s = idle[i];
        idle[i] = NULL;
    }
    if (!s) {
        if (!(s = hki_pool_alloc(sizeof *s + bytes))) return PyErr_NoMemory();
        s->capacity = bytes;
    }
    w->operands[operand].staging = s;
    return s->data;
}

void hki_py_staging_release(hki_py_queue *q, hki_py_staging *s)
{
    if (!q->is_open || s->capacity > HKI_PY_LARGE_BYTES) return hki_pool_free(s);
    for (size_t i = 0; s && i < HKI_PY_IDLE_STAGINGS; i++) { /* the oldest drops out */
        hki_py_staging *older = q->stagings[i];
        q->stagings[i] = s;
        s = older;
    }
    hki_pool_free(s);
}

void hki_py_staging_free_idle(hki_py_queue *q)
{
    for (size_t i = 0; i < HKI_PY_IDLE_STAGINGS; i++) {
        hki_pool_free(q->stagings[i]);
        q->stagings[i] = NULL;
    }
}
