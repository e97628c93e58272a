/* SPDX-License-Identifier: Apache-2.0
 * Provides a channel's working memory, and starts runs in it. */
#include "task/task.h"

#include "os/advise.h"
#include "os/os.h"
#include "task/staging/staging.h"
#include "task/task_queue.h"

/* For an unknown rate. It is low, since a burst without pacing can overflow a queue. */
#define ASSUMED_MB_PER_S 12

static bool takes_a_round_trip(const hk_request *t)
{
    const hki_signature *s = t->signature;
    const hki_layout *l = t->entry->plan.call.layout;
    const hki_codec *codec = t->entry->plan.call.codec;
    const hki_op op = (hki_op)s->op;
    if (!hki_op_moves(op)) return false;
    if (hki_op_has_counts(op)) return true; /* the signature has no size */
    const uint64_t count = s->count * (hki_ops[op].in.is == HKI_VECTOR ? 1 : l->ranks - 1),
                   bytes = codec ? codec->bytes(count) : count * hki_dtype_size((hk_dtype)s->dtype),
                   rate = l->slowest_rate ? l->slowest_rate : ASSUMED_MB_PER_S;
    return bytes >= rate * (l->latency_ns / 500);
}

/* If calls alternated, each connection would be idle for long, and TCP would shrink its window
 * (RFC 5681, 4.1). So those that take a round trip or more share the bulk channel. Shorter ones
 * share the other, since pacing would delay them.
 *
 * A call can send ahead only once the one before it has sent its last round. So a short all_reduce
 * moves to the bulk channel for its second round, and the rounds of many calls overlap. Those whose
 * rounds cannot be separated alternate. */
void hki_channel_choose(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    const hki_entry *e = t->entry;
    t->channel = !HKI_BULK_CHANNEL;
    if (takes_a_round_trip(t))
        t->channel = HKI_BULK_CHANNEL;
    else if (e->rounds && !e->may_split && (!t->staged || t->staged->host_access))
        t->transit = HKI_FIRST_ROUND;
    else if (t->signature->op == HKI_ALL_REDUCE && e->plan.stage)
        t->channel = tasks->alternations++ % HKI_CHANNELS;
    if (t->channel == HKI_BULK_CHANNEL && tasks->in_transit) {
        t->channel = !HKI_BULK_CHANNEL;
        t->transit = HKI_IN_TRANSIT;
    }
    tasks->in_transit += t->transit != HKI_ONE_CHANNEL;
}

void hki_channel_transfer(hk_request *t)
{
    t->tasks->in_transit--;
    t->transit = t->transit == HKI_FIRST_ROUND ? HKI_SECOND_ROUND : HKI_ONE_CHANNEL;
    t->channel = HKI_BULK_CHANNEL;
    t->started = t->sends_first = false;
    t->queue = NULL;
    hki_task_enqueue(t->tasks, t);
}

uint64_t hki_tasks_finished(const hki_tasks *tasks)
{
    uint64_t seq = tasks->seq;
    for (uint32_t c = 0; c < HKI_QUEUES; c++)
        if (tasks->channels[c].head) seq = hki_min(seq, tasks->channels[c].head->seq - 1);
    return seq;
}

bool hki_store_grow(hki_store *store, size_t bytes)
{
    if (bytes <= store->bytes) return true;
    void *fresh = hki_alloc_unset(bytes);
    if (!fresh) return false;
    hki_free(store->at);
    *store = (hki_store){fresh, bytes};
    return true;
}

static bool provide(const hki_store *have, hki_store *next, size_t want)
{
    return want <= have->bytes || hki_store_grow(next, want);
}

static bool provide_for(hki_tasks *tasks, const hki_entry *e, const hki_program *g)
{
    const uint32_t channels = hki_may_overtake(tasks, e) ? HKI_QUEUES : HKI_CHANNELS;
    for (hki_channel *ch = tasks->channels; ch < tasks->channels + channels; ch++)
        if (!provide(&ch->temp, &ch->next_temp, hki_program_temp_bytes(g)) ||
            !provide(&ch->done, &ch->next_done, hki_program_done_bytes(g)))
            return false;
    return true;
}

bool hki_task_prepare(hki_tasks *tasks, hki_entry *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (HKI_LIKELY(e->prepared)) return true;
    e->prepared = provide_for(tasks, e, &e->program) &&
                  (!e->tree || provide_for(tasks, e, &e->tree->program)) &&
                  (!e->may_split || hki_parallel_prepare(tasks)) &&
                  (!e->rounds || (provide_for(tasks, e, &e->rounds[0].program) &&
                                  provide_for(tasks, e, &e->rounds[1].program)));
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

void hki_trim_temp(const hki_run *r, size_t kept)
{
    const size_t bytes = hki_program_temp_bytes(r->program);
    if (bytes > kept) hki_advise_unused(r->base[HKI_TEMP] + kept, bytes - kept);
}

void hki_task_begin_run(hk_request *t, const void *in, void *out)
{
    hki_tasks *tasks = t->tasks;
    HKI_DEBUG_ASSERT(t->kind == HKI_TASK_COLLECTIVE && t->entry->prepared && !t->finished);
    hki_channel *ch = &tasks->channels[t->channel];
    const hki_program *g = hki_task_program(t);
    void *temp = take(&ch->temp, &ch->next_temp, hki_program_temp_bytes(g));
    const size_t of_tree = t->entry->tree ? hki_program_done_bytes(&t->entry->tree->program) : 0;
    void *done = take(&ch->done, &ch->next_done, hki_max(hki_program_done_bytes(g), of_tree));
    if (HKI_UNLIKELY(t->permuted != NULL)) in = out = hki_permuted_buffer(t);
    hki_run_start(&t->run, g, tasks->routes->port[t->channel], in, out, temp, done, t->fingerprint);
    hki_run_set_origin(&t->run, t->origin);
    hki_run_set_lists(&t->run, ch->lists, tasks->routes->shape.ranks);
    t->run.residual = t->residual;
    t->run.fetched = false;
    t->run.coding = (hki_encoded){.now_ns = g->plan->call.codec ? hki_now_ns : NULL};
}
