/* SPDX-License-Identifier: Apache-2.0 */
#include "task/task.h"

#include "exec/operands.h"
#include "os/os.h"
#include "tune/decoupling.h"

static void begin_vote(hki_vote *v, const hk_request *t)
{
    const hki_call *c = &t->entry->plan.call;
    const uint32_t n = hki_gloo_children(c, v->children);
    /* Worker channels belong to the channel that a call was assigned to. */
    const bool lacks_workers = t->entry->may_split && t->channel == HKI_OVERTAKING_CHANNEL;
    v->unheard = v->untold = (1U << n) - 1;
    v->verdict = HKI_NO_VERDICT;
    v->agrees = !lacks_workers && !(t->tasks->flags & HK_TOOL_GLOO_TREE);
    v->has_voted = c->rank == c->root;
    v->deadline_us = v->has_voted ? hki_now_us() + hki_vote_grace_us(c, t->entry->failed_votes) : 0;
    v->is_over = false;
}

static hki_run_state state_of(hki_go go)
{
    return go == HKI_GO ? HKI_RUN_DONE : go == HKI_NOT_YET ? HKI_RUN_BLOCKED : HKI_RUN_FAILED;
}

static hki_go take_byte(hk_request *t, uint32_t peer, bool *value)
{
    const void *data;
    const hki_go go = incoming(&t->run, peer, 1, t->run.fingerprint, &data, NULL);
    if (go != HKI_GO) return go;
    /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): HKI_GO has set it */
    *value = *(const uint8_t *)data;
    t->run.port->ops->release(t->run.port, peer);
    t->tasks->engine->progress++;
    return HKI_GO;
}

static hki_go put_byte(hk_request *t, uint32_t peer, bool value)
{
    const hki_outgoing o = {.peers = &peer, .n = 1, .bytes = 1, .fingerprint = t->run.fingerprint};
    hki_places places;
    const hki_go go = outgoing(&t->run, &o, &places);
    if (go != HKI_GO) return go;
    *(uint8_t *)places.at[0] = value;
    t->run.port->ops->commit(t->run.port, &o);
    t->tasks->engine->progress++;
    return HKI_GO;
}

/* Takes the votes that have arrived. Returns HKI_RUN_DONE once all children have voted. */
static hki_run_state collect(hki_vote *v, hk_request *t)
{
    for (uint32_t left = v->unheard; left; left &= left - 1) {
        const int k = __builtin_ctz(left);
        bool agrees = true;
        const hki_go go = take_byte(t, v->children[k], &agrees);
        if (go == HKI_BROKEN) return HKI_RUN_FAILED;
        if (go == HKI_GO) v->unheard &= ~(1U << k);
        v->agrees &= agrees;
    }
    return v->unheard ? HKI_RUN_BLOCKED : HKI_RUN_DONE;
}

static hki_go decide(hki_vote *v, const hk_request *t)
{
    if (v->agrees && v->unheard && hki_now_us() < v->deadline_us) {
        t->tasks->engine->polls = true;
        return HKI_NOT_YET;
    }
    v->verdict = v->agrees && !v->unheard ? HKI_ALL_ENTERED : HKI_SOME_LATE;
    t->entry->failed_votes = v->verdict == HKI_SOME_LATE ? t->entry->failed_votes + 1 : 0;
    return HKI_GO;
}

static hki_go ask_parent(hki_vote *v, hk_request *t, uint32_t parent)
{
    if (!v->has_voted && (v->verdict || !v->unheard || !v->agrees)) {
        const hki_go go = put_byte(t, parent, v->agrees && !v->unheard);
        if (go != HKI_GO) return go;
        v->has_voted = true;
    }
    if (v->verdict) return HKI_GO;
    bool all_entered;
    const hki_go go = take_byte(t, parent, &all_entered);
    if (go != HKI_GO) return go;
    if (all_entered && !(v->has_voted && v->agrees)) return broken(&t->run, HK_CORRUPT, parent);
    v->verdict = all_entered ? HKI_ALL_ENTERED : HKI_SOME_LATE;
    return ask_parent(v, t, parent);
}

/* Returns HKI_RUN_DONE once the task may run its steps. */
static hki_run_state run_vote(hki_vote *v, hk_request *t)
{
    const hki_call *c = &t->entry->plan.call;
    if (collect(v, t) == HKI_RUN_FAILED) return HKI_RUN_FAILED;
    if (v->is_over) return HKI_RUN_DONE;
    hki_go go = c->rank != c->root ? ask_parent(v, t, hki_gloo_parent(c, c->rank))
                : v->verdict       ? HKI_GO
                                   : decide(v, t);
    while (go == HKI_GO && v->untold) {
        go = put_byte(t, v->children[__builtin_ctz(v->untold)], v->verdict == HKI_ALL_ENTERED);
        if (go == HKI_GO) v->untold &= v->untold - 1;
    }
    if (go != HKI_GO) return state_of(go);
    v->is_over = true;
    if (v->verdict == HKI_SOME_LATE) {
        t->tasks->channels[t->channel].port.is_gated = true;
        hki_run_switch(&t->run, &t->entry->tree->program);
    } else if (t->entry->may_split && !t->staged) {
        hki_parallel_start(t);
    }
    return HKI_RUN_DONE;
}

hki_run_state hki_decoupled_run(hk_request *t, hki_run_state (*run_steps)(hk_request *))
{
    hki_channel *ch = &t->tasks->channels[t->channel];
    if (t->run.port != &ch->port.part.port) {
        hki_call_port_attach(&ch->port, t);
        if (t->entry->tree) begin_vote(&ch->vote, t);
    }
    if (!t->entry->tree) return run_steps(t);
    const hki_run_state voting = run_vote(&ch->vote, t);
    if (voting != HKI_RUN_DONE) return voting;
    if (t->is_split) return hki_parallel_run(t);
    const hki_run_state state = run_steps(t);
    return state == HKI_RUN_DONE ? collect(&ch->vote, t) : state;
}
