/* SPDX-License-Identifier: Apache-2.0
 *
 * Makes progress on all pollers of an engine, runs the callbacks of finished operations, and wakes
 * waiting threads of this process. */
#include "engine/engine.h"

#include "net/intervals.h"
#include "os/os.h"

/* Every LIVES_US some processes are looked at: all, if they are no more than LIVES_AT_ONCE, and all
 * within LIVES_TURNS. */
#define LIVES_US 45000
#define LIVES_TURNS 4
#define LIVES_AT_ONCE 8

/* ---- Pollers */

void hki_engine_pump_pollers(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    e->polls = e->paused_region = e->has_finished = false;
    for (hki_poller *p = e->active; p; p = p->next_active)
        if (p->ops->progress(p)) e->progress++;
}

void hki_engine_pump(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    bool news = false;
    e->paced = false;
    for (hki_end *end = e->ends; end; end = end->next) {
        if (end->ops->progress(end)) e->progress++;
        e->paced |= end->paced;
        news |= end->news;
        end->news = false;
    }
    hki_engine_pump_pollers(e);
    if (HKI_UNLIKELY(news)) hki_engine_check(e, hki_now_us());
}

void hki_engine_drain(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    for (hki_poller *p = e->pollers; p && e->buffered_sends; p = p->next)
        p->ops->drain(p);
}

/* Whoever waits looks after every process in turn, whomever it waits for. It asks the kernel, a few
 * at a time, about those that have not looked after others themselves since their last turn, and
 * about those that were stopped. */
static void look_after_lives(hki_engine *e, uint64_t now_us)
{
    if (now_us < e->lives_us) return;
    e->lives_us = now_us + LIVES_US;
    atomic_fetch_add(&hki_segment_head_of(e->segment->base)->looks, 1u);
    uint32_t views = 0, turn = 0;
    for (uint32_t k = 0; k < HKI_VIEWS; k++)
        for (const hki_view *v = e->views[k]; v; v = v->next)
            views++;
    const uint32_t full = (views + LIVES_AT_ONCE - 1) / LIVES_AT_ONCE,
                   turns = hki_min(hki_max(full, 1), LIVES_TURNS);
    e->lives_turn = (e->lives_turn + 1) % turns;
    for (uint32_t k = 0; k < HKI_VIEWS; k++)
        for (hki_view *v = e->views[k]; v; v = v->next, turn = (turn + 1) % turns)
            if ((turn == e->lives_turn || v->stopped_us) && !hki_view_moved(v) && !v->died)
                hki_view_runs(v, now_us);
}

static void unlink_active(hki_engine *e, hki_poller *p)
{
    hki_poller **at = &e->active;
    while (*at != p)
        at = &(*at)->next_active;
    *at = p->next_active;
    p->is_active = false;
}

static void set_live_trace(hki_engine *e, bool on)
{
    for (hki_poller *p = e->pollers; p; p = p->next)
        if (p->ops->set_live_trace) p->ops->set_live_trace(p, on);
}

void hki_engine_follow_live_trace(hki_engine *e, uint64_t now_ns)
{
    hki_live_trace *t = &e->recorder.live;
    const uint64_t request = hki_recorder_trace_request(&e->recorder);
    if (HKI_LIKELY(request == t->request && now_ns < t->due_ns)) return;
    if (t->is_on) {
        set_live_trace(e, false);
        return hki_live_trace_end(t);
    }
    hki_live_trace_begin(t, e->recorder.record->header.token, request);
    if (t->is_on) set_live_trace(e, true);
}

void hki_engine_check(hki_engine *e, uint64_t now_us)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    e->check_us = now_us + HKI_CHECK_US;
    look_after_lives(e, now_us);
    if (hki_recorder_trace_request(&e->recorder)) hki_engine_follow_live_trace(e, hki_now_ns());
    for (hki_poller *p = e->pollers; p; p = p->next) {
        const bool was_active = p->is_active;
        p->ops->check(p, now_us);
        if (was_active && !p->is_active) unlink_active(e, p);
    }
}

void hki_engine_lost(hki_engine *e, const hki_loss *loss)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    for (hki_poller *p = e->pollers; p; p = p->next)
        p->ops->lost(p, loss);
}

bool hki_engine_unsent(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    for (hki_poller *p = e->active; p; p = p->next_active)
        if (p->ops->unsent(p)) return true;
    return false;
}

void hki_poller_add(hki_engine *e, hki_poller *p)
{
    const hki_poller_ops *ops = p->ops;
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    HKI_ASSERT(ops->progress && ops->check && ops->unsent && ops->lost);
    HKI_ASSERT(ops->needed && ops->free);
    p->next = e->pollers;
    e->pollers = p;
    hki_poller_activate(e, p);
}

void hki_poller_activate(hki_engine *e, hki_poller *p)
{
    if (!p || p->is_active) return;
    p->is_active = true;
    p->next_active = e->active;
    e->active = p;
}

void hki_poller_remove(hki_engine *e, hki_poller *p)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    hki_poller **at = &e->pollers;
    while (*at && *at != p)
        at = &(*at)->next;
    HKI_ASSERT(*at);
    *at = p->next;
    if (p->is_active) unlink_active(e, p);
}

void hki_poller_retire(hki_engine *e, hki_poller *p)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    p->next = e->retired;
    e->retired = p;
}

void hki_engine_free_retired(hki_engine *e, bool all)
{
    for (hki_poller **at = &e->retired; *at;) {
        hki_poller *p = *at;
        if (!all && p->ops->needed(p)) {
            at = &p->next;
            continue;
        }
        *at = p->next;
        p->ops->free(p);
    }
}

/* ---- Waking */

void hki_engine_wake(hki_engine *e)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    if (!e->sleepers) return;
    e->wake_round++;
    e->not_woken = e->sleepers;
    hki_bell_ring(e->bell, e->bell_name);
}

/* ---- Callbacks */

static _Thread_local bool in_callback;

bool hki_in_callback(void) { return in_callback; }

void hki_callback_queue(hki_engine *e, hki_callback *c)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    HKI_ASSERT(c->run && c->settle);
    c->next = NULL;
    *e->called_end = c;
    e->called_end = &c->next;
    hki_progress_need_now(e);
}

void hki_callbacks_run(hki_engine *e, bool caller)
{
    HKI_DEBUG_ASSERT(hki_lock_held(&e->lock));
    while (e->called && !in_callback) {
        hki_callback *c = e->called;
        if (!(e->called = c->next)) e->called_end = &e->called;
        e->calling++;
        HKI_ASSERT(!caller || e->waiting_callers);
        e->waiting_callers -= caller;
        hki_progress_need(e);
        hki_lock_give(&e->lock);
        in_callback = true;
        c->run(c);
        in_callback = false;
        hki_lock_take(&e->lock);
        HKI_ASSERT(e->calling);
        e->calling--;
        e->waiting_callers += caller;
        c->settle(c);
        e->progress++;
        hki_engine_wake(e);
    }
}
