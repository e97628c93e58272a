/* SPDX-License-Identifier: Apache-2.0
 * Provides a channel's working memory, and starts runs in it. */
#include "task/task.h"

#include "os/os.h"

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
        if (!provide(&ch->temp, &ch->next_temp, hki_channel_temp_bytes(g)) ||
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
    void *temp = take(&ch->temp, &ch->next_temp, hki_channel_temp_bytes(g));
    void *done = take(&ch->done, &ch->next_done, hki_program_done_bytes(g));
    hki_run_start(&t->run, g, tasks->routes->port[t->channel], in, out, temp, done, t->fingerprint);
    t->run.sources = ch->sources;
    t->run.places = ch->places;
    t->run.marks = ch->marks;
    t->run.residual = t->residual;
    t->run.fetched = false;
    t->run.coding = (hki_encoded){.now_ns = g->plan->call.codec ? hki_now_ns : NULL};
}
