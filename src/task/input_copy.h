/* SPDX-License-Identifier: Apache-2.0
 *
 * Independent messages (HK_TOOL_INDEPENDENT_MESSAGES): copies a pending send's data before another
 * call overwrites it. That covers all communicators of the engine, whose lock is held.
 *
 * No transport keeps a pointer into a send's buffer until the send is granted or buffered. From
 * then on it ends without any further call of its receiver. So a writer copies the sends that are
 * not that far, and waits for the others, which cannot deadlock.
 *
 * A receive treats an early reader (dependency.h) likewise. Limit: it waits while a part of that
 * input is lent, which a late rank can prolong. */
#ifndef HKI_INPUT_COPY_H
#define HKI_INPUT_COPY_H

#include "task/task.h"

static inline bool hki_has_independent_messages(const hki_tasks *tasks)
{
    return tasks->flags & HK_TOOL_INDEPENDENT_MESSAGES;
}

/* Returns an independent send or early reader of this memory in any communicator, or NULL. */
hk_request *hki_input_copy_find(hki_tasks *, const void *memory, size_t bytes);
/* Copies the inputs of all those. Returns HK_WAIT_EXPIRED while one is in transfer, and the engine
 * then polls again soon. May return HK_NO_MEMORY. */
hk_status hki_input_copy_release(hki_tasks *, const void *memory, size_t bytes);
/* Copies the input of a new send or early reader if a task writes it. False after a fault. */
bool hki_input_copy_if_written(hk_request *);
/* Gives an unfinished send a copy of its input. False without memory, or while in transfer. */
HKI_EXPORT bool hki_input_copy_detach(hk_request *);
/* The general case of hki_input_copy_prepare. */
bool hki_input_copy_resolve(hk_request *, size_t written_bytes);

/* Call it before a submitted task uses its buffers. Makes the copies that it needs, as a writer or
 * as a send. Returns false if it must be called again later, or has recorded a fault. */
static inline bool hki_input_copy_prepare(hk_request *t, size_t written_bytes)
{
    return t->tasks->engine->unfinished == 1 || !hki_has_independent_messages(t->tasks) ||
           hki_input_copy_resolve(t, written_bytes);
}

/* Call it for a collective that was just submitted. May record a fault. */
static inline void hki_input_copy_submit(hk_request *t)
{
    const hki_tasks *tasks = t->tasks;
    const bool may_receive = tasks->p2p.open || tasks->engine->unfinished != tasks->unfinished;
    if (HKI_UNLIKELY(may_receive) && hki_has_independent_messages(tasks))
        hki_input_copy_if_written(t);
}

/* Returns whether a call that writes this memory must leave its fast path, which only knows the
 * tasks of its own communicator. */
static inline bool hki_input_copy_is_needed(hki_tasks *tasks, const void *memory, size_t bytes)
{
    return HKI_UNLIKELY(tasks->engine->unfinished != tasks->unfinished) &&
           hki_has_independent_messages(tasks) && hki_input_copy_find(tasks, memory, bytes);
}

/* Returns whether the call is a receive that would win over a posted one from any source. That one
 * must first get the messages that have already arrived. */
static inline bool hki_p2p_may_outrank(const hki_tasks *tasks, const hki_signature *call)
{
    return tasks->p2p.any_source && call->op == HKI_RECV && call->root != HK_ANY_SOURCE &&
           hki_has_independent_messages(tasks);
}

#endif
