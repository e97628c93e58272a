/* SPDX-License-Identifier: Apache-2.0
 * The life of a task: it is submitted, which fixes its sequence number, starts when its channel and
 * its memory are free, runs until it is finished, and is recycled. */
#include "task/task.h"

#include "diag/log.h"
#include "engine/spin.h"
#include "os/os.h"
#include "task/input_copy.h"
#include "task/payload.h"
#include "task/task_queue.h"
#include "task/task_stats.h"

#include <string.h>

#define AHEAD 32 /* tasks of a channel that may send before it is theirs */
#define BATCH 8  /* and that may wait to send together */

bool hki_tasks_open(hki_tasks *tasks)
{
    const uint32_t ranks = tasks->routes->shape.ranks;
    tasks->record.entry = &tasks->record.private_entry;
    for (hki_channel *ch = tasks->channels; ch < tasks->channels + HKI_QUEUES; ch++) {
        ch->lists = hki_alloc(hki_run_lists_length(ranks) * sizeof *ch->lists + ranks);
        if (!ch->lists) return false;
        hki_call_port_init(&ch->port, ch->lists + hki_run_lists_length(ranks));
    }
    for (uint8_t c = 0; c < HKI_CHANNELS; c++)
        tasks->fast_path[c] =
            (hk_request){.tasks = tasks, .kind = HKI_TASK_COLLECTIVE, .channel = c, .held = true};
    if (!hki_p2p_open(tasks)) return false;
    hki_ways_open(tasks);
    return true;
}

void hki_tasks_close(hki_tasks *tasks)
{
    HKI_ASSERT(!tasks->first && !tasks->unfinished && !tasks->calls && !tasks->p2p.open);
    for (uint32_t c = 0; c < HKI_QUEUES; c++) {
        hki_channel *ch = &tasks->channels[c];
        hki_free(ch->temp.at);
        hki_free(ch->done.at);
        hki_free(ch->next_temp.at);
        hki_free(ch->next_done.at);
        hki_free(ch->lists);
    }
    hki_parallel_free(&tasks->parallel);
    hki_staging_close(tasks);
    if (tasks->record.entry)
        hki_recorder_remove_comm(&tasks->engine->recorder, tasks->record.entry);
    hki_cache_free(&tasks->cache);
    hki_p2p_free(&tasks->p2p);
    while (tasks->free) {
        hk_request *t = tasks->free;
        tasks->free = t->next;
        hki_free(t);
    }
}

hk_request *hki_task_new(hki_tasks *tasks, hki_task_kind kind)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (!tasks->free) tasks->free = hki_alloc_unaligned(sizeof *tasks->free);
    return tasks->free ? hki_task_reuse(tasks, kind) : NULL;
}

static inline void publish(hki_tasks *tasks, const hk_request *t)
{
    tasks->record.entry->entered = t->seq;
    if (HKI_UNLIKELY(tasks->stats != NULL))
        hki_task_stats_enter(t);
    else
        hki_bulletin_enter(tasks->routes->bulletin, t->seq, t->fingerprint,
                           (const uint64_t *)(const void *)t->signature, sizeof *t->signature / 8);
}

/* The sequence of a collective, and with it its channel, is fixed here. Fingerprints are chained:
 * one call that differed makes every later message differ, so it cannot pass unnoticed for long. */
static inline void number(hki_tasks *tasks, hk_request *t, uint64_t fingerprint)
{
    t->seq = ++tasks->seq;
    t->channel = (uint8_t)(t->seq % HKI_CHANNELS);
    tasks->history_hash = hki_history_after(tasks->history_hash, fingerprint);
    t->fingerprint = tasks->history_hash;
}

void hki_task_submit(hki_tasks *tasks, hk_request *t)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    HKI_DEBUG_ASSERT(!t->started && !t->finished);
    HKI_DEBUG_ASSERT(t->kind != HKI_TASK_COLLECTIVE || (t->entry && t->entry->pins));
    if (t->kind == HKI_TASK_COLLECTIVE) {
        number(tasks, t,
               HKI_UNLIKELY(t->staged != NULL) && !t->staged->host_access
                   ? hki_signature_fingerprint(tasks->cache.uid, t->signature)
                   : t->entry->fingerprint);
        if (HKI_UNLIKELY(tasks->routes->shape.latency_ns)) hki_channel_choose(t);
        if (hki_may_overtake(tasks, t->entry)) tasks->overtaking.newest = t->seq;
        if (HKI_UNLIKELY(t->permuted != NULL)) hki_permuted_submit(t);
    } else if (t->kind != HKI_TASK_GROUP) {
        hki_task_number_p2p(tasks, t);
    }
    const size_t bytes = hki_max(t->in_bytes, t->out_bytes);
    if (t->kind != HKI_TASK_GROUP && HKI_LIKELY(!tasks->is_unobserved))
        hki_observe_begin(tasks, &t->record, t->signature, t->channel == HKI_P2P ? t->id : t->seq,
                          bytes, hki_observe_is_timed(tasks, bytes), t->record.awaited_us != 0, 0);
    if (t->kind == HKI_TASK_COLLECTIVE) publish(tasks, t);
    hki_task_enlist(tasks, t);
    if (t->channel == HKI_P2P) hki_p2p_submit(t);
    if (t->kind == HKI_TASK_COLLECTIVE) hki_input_copy_submit(t);
}

void hki_task_set_timeout(hk_request *t, uint64_t timeout_us, uint64_t now_us)
{
    t->timeout_us = timeout_us;
    hki_task_begin_time(t, now_us);
    if (t->kind != HKI_TASK_GROUP) return;
    for (hk_request *member = t->tasks->first; member; member = member->next)
        if (member->group == t) hki_task_set_timeout(member, timeout_us, now_us);
}

hk_request *hki_collective_new(hki_tasks *tasks, hki_entry *e, const void *in, void *out,
                               size_t in_bytes, size_t out_bytes)
{
    hk_request *t = hki_task_prepare(tasks, e) ? hki_task_new(tasks, HKI_TASK_COLLECTIVE) : NULL;
    if (!t) {
        hki_cache_unpin(e);
        return NULL;
    }
    t->entry = e;
    t->signature = &e->signature;
    t->in = in;
    t->out = out;
    t->in_bytes = in_bytes;
    t->out_bytes = out_bytes;
    t->timeout_us = tasks->timeout_us;
    return t;
}

static void lend(hki_tasks *tasks, hk_request *t)
{
    t->run.port->stores = HKI_VECTOR_STORES;
    if (HKI_LIKELY(hki_max(t->in_bytes, t->out_bytes) < HKI_LEND)) return;
    if (t->entry->decoupling == HKI_BUFFERED) return;
    const hki_way way = hki_ways_begin(tasks, t);
    const bool fetched = way == HKI_WAY_FETCHED;
    t->run.port->stores = hki_way_stores(way);
    if (fetched || tasks->engine->shares_memory || tasks->routes->remote)
        hki_run_lend(&t->run, t->in_bytes, t->out_bytes, fetched);
}

/* As many of the results stay in the caches as there is room for beside the inputs. */
static uint32_t streams_from(const hki_tasks *tasks, const hk_request *t)
{
    const hki_program *g = &t->entry->program;
    const uint64_t in = t->in_bytes, out = t->out_bytes, room = tasks->cache_bytes;
    if (g->plan->call.in_place || in + out <= room) return UINT32_MAX;
    return in >= room ? 0 : (uint32_t)((room - in) * g->chunks / out);
}

/* Makes the run, which lends nothing yet. */
static void begin_run(hki_tasks *tasks, hk_request *t)
{
    hki_task_begin_run(t, t->in, t->out);
    if (HKI_UNLIKELY(tasks->stats != NULL) && t->transit != HKI_SECOND_ROUND)
        t->record.started_ns = hki_now_ns();
    t->run.streams_from = streams_from(tasks, t);
    if (!t->run.streams_from) t->run.fast_path = false;
}

/* The channel is the task's now. */
static void start(hki_tasks *tasks, hk_request *t)
{
    if (!t->sends_first) begin_run(tasks, t);
    if (!t->sends_first || t->entry->program.pipeline.lag) lend(tasks, t);
    t->started = true;
    if (tasks->executor == HKI_EVENT) hki_run_hand_over(&t->run);
}

static void show_finished(hki_tasks *tasks, uint64_t seq)
{
    hki_bulletin *bulletin = tasks->routes->bulletin; /* there others look if this rank has died */
    atomic_store_explicit(&bulletin->activity.finished, seq, memory_order_relaxed);
}

static inline void count(hki_tasks *tasks, const hk_request *t)
{
    if (HKI_UNLIKELY(tasks->ways.seq != 0)) hki_ways_end(tasks, t);
    if (t->kind != HKI_TASK_COLLECTIVE || !t->run.coding.now_ns) return;
    hki_encoded *all = &tasks->encoded;
    const hki_encoded *last = &t->run.coding;
    all->plain_bytes += last->plain_bytes;
    all->bytes += last->bytes;
    all->ns += last->ns;
    all->values = last->values;
    all->losses = last->losses;
}

void hki_task_settle(hk_request *t)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&t->tasks->engine->lock) && t->finished);
    HKI_ASSERT(!t->calling || t->tasks->calls);
    if (t->calling) t->tasks->calls--;
    t->calling = false;
    if (t->event) hki_event_finish(&t->event, t->status);
    if (HKI_UNLIKELY(atomic_load_explicit(&t->sleeper, memory_order_relaxed))) {
        atomic_store(&t->sleeper, 0);
        hki_futex_wake(&t->sleeper, true);
    }
    hk_request *g = t->group;
    if (g || !t->held) hki_task_recycle(t);
    if (g && --g->pending == 0) hki_task_finish(g, g->status);
}

static hk_request *task_of(hki_callback *c)
{
    return (hk_request *)((uintptr_t)c - offsetof(hk_request, callback));
}

static void run_done(hki_callback *c)
{
    const hk_request *t = task_of(c);
    t->done(t->done_arg, t->status);
}

static void settle(hki_callback *c) { hki_task_settle(task_of(c)); }

/* Its callback is due. The thread that makes progress runs it later, without the lock. */
static void call_back(hk_request *t)
{
    t->calling = true;
    t->tasks->calls++;
    t->callback.run = run_done;
    t->callback.settle = settle;
    hki_callback_queue(t->tasks->engine, &t->callback);
}

/* The end of what the warnings of a stall began. */
static __attribute__((cold, noinline)) void tell_that_it_went_on(const hk_request *t)
{
    const uint32_t rank = hki_routes_job_rank(t->tasks->routes, t->tasks->routes->shape.rank);
    HKI_LOG(WARN, COLL, rank, "rank %u: %s #%llu went on: it took %.1f s", rank,
            hki_op_name((hki_op)t->signature->op), (unsigned long long)t->seq,
            (double)(hki_now_us() - t->issued_us) / 1e6);
}

/* A stopped peer may resume its direct write after the program has reused the buffer. */
static __attribute__((cold)) void shield_output(const hk_request *t)
{
    hki_segment *segment = t->tasks->engine->segment;
    if (!segment || !segment->has_late_writer || t->watched) return;
    if (t->staged && !t->staged->host_access)
        t->tasks->staging->abandoned = true;
    else if (t->kind != HKI_TASK_GROUP)
        for (uint32_t i = 0; i < hki_task_ranges(t, HKI_OUT); i++) {
            const hki_memory_range out = hki_task_range(t, HKI_OUT, i);
            hki_segment_detach(segment, (void *)(uintptr_t)out.at, out.bytes);
        }
}

void hki_task_finish(hk_request *t, hk_status status)
{
    hki_tasks *tasks = t->tasks;
    if (t->finished) return;
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    HKI_DEBUG_ASSERT(tasks->unfinished && (t->prev || tasks->first == t)); /* it was submitted */
    HKI_DEBUG_ASSERT(t->kind != HKI_TASK_GROUP || !t->pending);
    t->finished = true;
    t->status = status;
    if (HKI_UNLIKELY(t->permuted != NULL)) hki_permuted_detach(t, status);
    if (HKI_UNLIKELY(status)) shield_output(t);
    if (t->kind != HKI_TASK_GROUP && HKI_LIKELY(!tasks->is_unobserved))
        hki_observe_end(tasks, &t->record, hki_max(t->in_bytes, t->out_bytes), status, false);
    if (HKI_UNLIKELY(tasks->record.waiter == t || tasks->shown == t))
        hki_task_record_end_wait(t, status);
    if (HKI_UNLIKELY(t->stalls) && !status) tell_that_it_went_on(t);
    hki_dependency_remove(t);
    if (t->blocked && !status) hki_p2p_unblock(t);
    if (t->prev)
        t->prev->next = t->next;
    else
        tasks->first = t->next;
    if (t->next)
        t->next->prev = t->prev;
    else
        tasks->last = t->prev;
    tasks->unfinished--;
    tasks->engine->unfinished -= !t->watched;
    tasks->engine->has_finished = true;
    if (t->after.each) hki_after_forget(&t->after);
    if (tasks->engine->sleepers) hki_engine_wake(tasks->engine);
    if (t->kind == HKI_TASK_COLLECTIVE) {
        if (HKI_UNLIKELY(t->entry && t->entry->site_gain > 0) && !status)
            hki_site_hint_count(&tasks->site_hint, t);
        if (HKI_LIKELY(t->entry != NULL)) hki_cache_unpin(t->entry);
        show_finished(tasks, hki_tasks_finished(tasks));
    }
    if (t->kind == HKI_TASK_SEND || t->kind == HKI_TASK_RECV) tasks->p2p.open--;
    if (t->kind != HKI_TASK_GROUP && !status && !t->watched) count(tasks, t);
    if (t->group && status && !t->group->status) t->group->status = status;
    if (HKI_UNLIKELY(t->staged != NULL)) hki_staging_detach(t);
    if (t->done)
        call_back(t);
    else
        hki_task_settle(t);
}

void hki_tasks_fail(hki_tasks *tasks, hk_status status)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (tasks->staging && tasks->staging->open) hki_staging_flush(tasks);
    for (hk_request *t = tasks->first, *next; t; t = next) {
        next = hki_task_next(t);
        if (t->kind != HKI_TASK_GROUP) hki_task_finish(t, status); /* groups end with members */
    }
    for (uint32_t c = 0; c < HKI_QUEUES; c++)
        tasks->channels[c].head = tasks->channels[c].tail = tasks->channels[c].ahead = NULL;
    hki_p2p_forget_tasks(tasks);
}

/* May the task behind `before`, which waits for the channel, send first? Only if it needs none of
 * the channel's memory for that, as the one that runs uses it. */
static bool may_send_first(const hki_channel *ch, const hk_request *before)
{
    hk_request *t = before->queue;
    if (!t || t->transit == HKI_IN_TRANSIT || before->entry->tree) return false;
    const hki_program *g = hki_task_program(t);
    if (t->entry->decoupling && !hki_may_send_before_overtaking(t, before)) return false;
    const size_t most = t->tasks->routes->port[t->channel]->ops->hold ? HKI_AHEAD : HKI_LEND - 1;
    return t->sends_first ||
           (g->first_sends && hki_payload_is_direct(t) && t->tasks->executor != HKI_EVENT &&
            !t->entry->needs_task && t->seq - ch->head->seq <= (uint64_t)AHEAD * HKI_CHANNELS &&
            (g->pipeline.lag || hki_max(t->in_bytes, t->out_bytes) <= most) &&
            hki_program_temp_bytes(g) <= ch->temp.bytes &&
            hki_program_done_bytes(g) <= ch->done.bytes && hki_task_clear(t));
}

/* Lets a task send what it can. false: it has more to send later. */
static bool send_first(hki_tasks *tasks, hk_request *t)
{
    if (!t->started && !t->sends_first) {
        begin_run(tasks, t);
        t->sends_first = true;
    }
    if (t->run.event || t->run.lends || t->run.chunk) return hki_run_sent(&t->run);
    const hki_run_state state = hki_run_send_first(&t->run);
    if (state == HKI_RUN_FAILED) hki_record_fault(tasks, t->run.status, t->run.culprit, t);
    return state == HKI_RUN_DONE && hki_run_sent(&t->run);
}

/* Several small operations wait for the channel. They send before the first one reads, so that
 * their messages travel together; again when half of them have been read. On high-latency
 * links, operations of any size do so. */
static void send_ahead(hki_tasks *tasks, hki_channel *ch)
{
    hk_request *t = ch->ahead ? ch->ahead : ch->head;
    hki_port *port = tasks->routes->port[t->channel];
    if (t->seq - ch->head->seq > AHEAD / 2 * HKI_CHANNELS || !may_send_first(ch, t)) return;
    if (port->ops->hold) port->ops->hold(port, true);
    while (send_first(tasks, t) && may_send_first(ch, t)) {
        ch->ahead = t = t->queue;
        tasks->engine->progress++;
    }
    if (port->ops->hold) port->ops->hold(port, false);
}

static inline hki_run_state run_steps(hk_request *t)
{
    if (t->queue) send_ahead(t->tasks, &t->tasks->channels[t->channel]);
    return hki_task_run_steps(t);
}

static inline hki_run_state run_head(hki_tasks *tasks, hki_channel *ch)
{
    hk_request *t = ch->head;
    if (HKI_UNLIKELY(t->transit == HKI_IN_TRANSIT)) return HKI_RUN_DONE;
    if (HKI_UNLIKELY(tasks->channels[HKI_OVERTAKING_CHANNEL].head != NULL) &&
        hki_awaits_overtaker(t))
        return HKI_RUN_BLOCKED;
    if (HKI_UNLIKELY(t->staged != NULL)) {
        if (!t->staged->host_access) return hki_staging_run(t);
        if (!hki_staging_poll_stream(t)) return HKI_RUN_BLOCKED;
    }
    if (!t->started) {
        if (!t->sends_first && !hki_task_clear(t)) return HKI_RUN_BLOCKED;
        start(tasks, t);
        if (HKI_UNLIKELY(t->entry->may_split) && !t->entry->tree) hki_parallel_start(t);
    }
    if (HKI_UNLIKELY(t->is_split)) return hki_parallel_run(t);
    return t->entry->decoupling ? hki_decoupled_run(t, run_steps) : run_steps(t);
}

void hki_task_run_channel(hki_tasks *tasks, uint32_t channel)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    hki_channel *ch = &tasks->channels[channel];
    while (ch->head && !hki_stopped(tasks)) {
        hk_request *t = ch->head;
        const hki_run_state state = run_head(tasks, ch);
        if (state == HKI_RUN_BLOCKED) return;
        if (state == HKI_RUN_FAILED) {
            hki_record_fault(tasks, t->run.status, t->run.culprit, t);
            return;
        }
        if (HKI_UNLIKELY(atomic_load_explicit(&tasks->aborted, memory_order_relaxed))) {
            /* An operation that was in progress at an abort must not succeed. */
            hki_record_fault(tasks, HK_ABORTED, tasks->routes->shape.rank, t);
            return;
        }
        if (HKI_UNLIKELY(ch->temp.bytes > HKI_KEPT_TEMP_BYTES) && t->started && !t->staged &&
            t->entry->program.pipeline.lag)
            hki_trim_temp(&t->run, HKI_KEPT_TEMP_BYTES);
        ch->head = t->queue;
        if (!ch->head) ch->tail = NULL;
        if (ch->ahead == t) ch->ahead = NULL;
        tasks->engine->progress++;
        if (HKI_LIKELY(!t->transit) || t->transit == HKI_SECOND_ROUND) {
            hki_task_finish(t, HK_OK);
            continue;
        }
        if (t->started) count(tasks, t);
        hki_channel_transfer(t);
    }
}

void hki_task_post(hki_tasks *tasks, hk_request *t)
{
    hki_channel *ch = &tasks->channels[t->channel];
    if (hki_stopped(tasks) || tasks->executor == HKI_EVENT || !hki_payload_is_direct(t) ||
        t->transit || t->seq - ch->head->seq > BATCH * HKI_CHANNELS ||
        !t->entry->program.first_sends || hki_max(t->in_bytes, t->out_bytes) > HKI_AHEAD ||
        t->entry->needs_task || tasks->channels[HKI_OVERTAKING_CHANNEL].head)
        return hki_task_run_channel(tasks, t->channel);
    if (ch->head != t || !hki_task_clear(t)) return;
    start(tasks, t);
    send_first(tasks, t);
}

/* Repeats the last run on that channel if its plan has the same steps and needs no other working
 * memory. Otherwise starts a new run. */
static inline void begin(hki_tasks *tasks, hk_request *t, hki_entry *e, const void *in, void *out,
                         size_t in_bytes, size_t out_bytes)
{
    const hki_channel *ch = &tasks->channels[t->channel];
    const bool only_resized = t->built >= e->first_built && t->entry == e && t->run.fast_path &&
                              e->program.fast_path && !e->program.temp_bytes;
    if (HKI_LIKELY((t->built == e->built || only_resized) && t->run.base[HKI_TEMP] == ch->temp.at &&
                   t->run.lent == ch->done.at)) {
        t->in = in;
        t->out = out;
        t->in_bytes = in_bytes;
        t->out_bytes = out_bytes;
        t->built = e->built;
        hki_run_restart(&t->run, in, out, t->fingerprint);
        lend(tasks, t);
        return;
    }
    t->entry = e;
    t->signature = &e->signature;
    t->in = in;
    t->out = out;
    t->in_bytes = in_bytes;
    t->out_bytes = out_bytes;
    start(tasks, t);
    t->built = e->built;
}

bool hki_task_fast_path(hki_tasks *tasks, hki_entry *e, const void *in, void *out, size_t in_bytes,
                        size_t out_bytes, hk_request **task)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    hk_request *t = &tasks->fast_path[(tasks->seq + 1) % HKI_CHANNELS];
    __asm__("" : "+r"(t)); /* GCC would otherwise compute this address again at most uses */
    const size_t bytes = hki_max(in_bytes, out_bytes);
    number(tasks, t, e->fingerprint);
    const bool timed = hki_observe_is_timed(tasks, bytes);
    if (timed) {
        hki_observe_begin(tasks, &t->record, &e->signature, t->seq, bytes, true, true, 0);
        t->signature = &e->signature;
        /* This happens before the task runs, because a peer that has finished it reads when this
         * rank entered. */
        publish(tasks, t);
    }
    begin(tasks, t, e, in, out, in_bytes, out_bytes);
    /* Send first what can be sent. There is time for the rest while it travels. */
    hki_run_state state = hki_run_inline(&t->run);
    if (!timed) {
        publish(tasks, t);
        hki_observe_begin(tasks, &t->record, &e->signature, t->seq, bytes, false, true, 0);
    }
    for (hki_spin spin = hki_spin_begin(tasks->engine, false); state == HKI_RUN_BLOCKED;
         hki_pause()) {
        state = hki_run_await(&t->run, spin.round > spin.spins ? 1 : 8);
        if (state != HKI_RUN_BLOCKED || !hki_spin_again(tasks->engine, &spin)) break;
    }
    if (HKI_LIKELY(state == HKI_RUN_DONE)) {
        hki_observe_end(tasks, &t->record, bytes, HK_OK, true);
        show_finished(tasks, t->seq);
        count(tasks, t);
        return true;
    }
    if (state == HKI_RUN_FAILED && e->decoupling && t->run.status == HK_MISMATCH) {
        state = HKI_RUN_BLOCKED; /* the message may be of a later call: the task finds out */
        t->run.racing_origin = t->run.origin;
    }
    e->pins++;
    *task = hki_task_new(tasks, HKI_TASK_COLLECTIVE);
    **task = *t;
    (*task)->timeout_us = tasks->timeout_us;
    hki_task_record_unblock(tasks, &(*task)->record);
    hki_task_enlist(tasks, *task);
    if (state == HKI_RUN_FAILED) hki_record_fault(tasks, t->run.status, t->run.culprit, *task);
    return false;
}

/* No peer needs a token to be read, so taking them in order saves polling all peers. A later call
 * may need the messages behind one. */
static bool only_awaits_tokens(const hk_request *t)
{
    const hki_plan *p = t->run.program->plan;
    if (!p->call.decoupling || t->run.program->chunks > 1 || t->seq != t->tasks->seq) return false;
    for (uint32_t i = t->run.step; i < p->nsteps; i++)
        if (p->steps[i].kind != HKI_STEP_AWAIT) return false;
    return true;
}

void hki_task_pump(hki_tasks *tasks)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&tasks->engine->lock));
    if (tasks->unfinished > 1 && tasks->flags & HK_TOOL_GLOO_WAITS) hki_overtake(tasks);
    for (uint32_t c = 0; c < HKI_QUEUES; c++) {
        hki_channel *ch = &tasks->channels[c];
        if (!ch->head) continue;
        const hk_request *t = ch->head;
        const uint32_t done = t->run.steps_done;
        const bool was_blocked = t->started && !t->run.event;
        hki_task_run_channel(tasks, c);
        if (was_blocked && ch->head == t && t->run.steps_done == done && !hki_stopped(tasks) &&
            tasks->executor != HKI_INLINE && !hki_payload_is_pending(t) && !hki_run_ends(&t->run) &&
            !only_awaits_tokens(t)) {
            hki_run_hand_over(&ch->head->run);
            tasks->engine->progress++; /* more may go now: no reason to sleep */
        }
    }
    if (HKI_LIKELY(!tasks->parallel.calls[0]) || hki_stopped(tasks) ||
        !hki_parallel_run_workers(tasks))
        return;
    for (uint32_t c = 0; c < HKI_CHANNELS; c++)
        hki_task_run_channel(tasks, c);
}
