/* SPDX-License-Identifier: Apache-2.0
 * Provides a channel's working memory, and starts runs in it. */
#include "task/task.h"

#include "os/os.h"

/* For an unknown rate. It is low, since a burst without pacing can overflow a queue. */
#define ASSUMED_MB_PER_S 12

/* If calls alternated, each connection would be idle for long, and TCP would shrink its window
 * (RFC 5681, 4.1). So those that take a round trip or more share one channel. Shorter ones share
 * the other, since pacing would delay them. Only short calls of several rounds alternate: they
 * cannot send ahead. */
uint8_t hki_channel_by_size(const hk_request *t)
{
    const hki_signature *s = t->signature;
    const hki_layout *l = t->entry->plan.call.layout;
    const hki_op op = (hki_op)s->op;
    if (!hki_op_moves(op)) return !HKI_BULK_CHANNEL;
    if (hki_op_has_counts(op)) return HKI_BULK_CHANNEL; /* the signature has no size */
    const uint64_t blocks = hki_ops[op].in.is == HKI_VECTOR ? 1 : l->ranks - 1,
                   bytes = s->count * blocks * hki_dtype_size((hk_dtype)s->dtype),
                   rate = l->slowest_rate ? l->slowest_rate : ASSUMED_MB_PER_S;
    if (bytes >= rate * (l->latency_ns / 500)) return HKI_BULK_CHANNEL;
    return op == HKI_ALL_REDUCE && t->entry->plan.stage ? t->channel : !HKI_BULK_CHANNEL;
}

static bool provide(const hki_store *have, hki_store *next, size_t want)
{
    if (want <= have->bytes || want <= next->bytes) return true;
    void *fresh = hki_alloc(want);
    if (!fresh) return false;
    hki_free(next->at);
    *next = (hki_store){fresh, want};
    return true;
}

bool hki_task_prepare(hki_tasks *tasks, hki_entry *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    const hki_program *g = &e->program;
    if (HKI_LIKELY(e->prepared)) return true;
    for (uint32_t c = 0; c < HKI_CHANNELS; c++) {
        hki_channel *ch = &tasks->channels[c];
        if (!provide(&ch->temp, &ch->next_temp, hki_program_temp_bytes(g)) ||
            !provide(&ch->done, &ch->next_done, hki_program_done_bytes(g)))
            return false;
    }
    e->prepared = true;
    return e->prepared; /* stores only grow */
}

/* The channel is free: the larger store, if this task needs it, can take the place of the old one.
 */
static void *take(hki_store *have, hki_store *next, size_t want)
{
    if (want > have->bytes) {
        HKI_ASSERT(want <= next->bytes);
        hki_free(have->at);
        *have = *next;
        *next = (hki_store){NULL, 0};
    }
    return have->at;
}

void hki_task_begin_run(hk_request *t, const void *in, void *out)
{
    hki_tasks *tasks = t->tasks;
    HKI_DEBUG_ASSERT(t->kind == HKI_TASK_COLLECTIVE && t->entry->prepared && !t->finished);
    hki_channel *ch = &tasks->channels[t->channel];
    const hki_program *g = &t->entry->program;
    void *temp = take(&ch->temp, &ch->next_temp, hki_program_temp_bytes(g));
    void *done = take(&ch->done, &ch->next_done, hki_program_done_bytes(g));
    hki_run_start(&t->run, g, tasks->routes->port[t->channel], in, out, temp, done, t->fingerprint);
    t->run.sources = ch->sources;
    t->run.places = ch->places;
    t->run.marks = ch->marks;
    t->run.residual = t->residual;
    t->run.fetched = false;
    t->run.coding = (hki_encoded){.now_ns = g->plan->call.codec ? hki_now_ns : NULL};
}
