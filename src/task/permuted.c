/* SPDX-License-Identifier: Apache-2.0
 * Decides whether a permuted collective needs a copy, and makes it. */
#include "task/task.h"

#include "base/strided.h"
#include "os/pool.h"

/* Below these, a copy is cheaper than waiting for all ranks to enter. The second applies where the
 * call would not wait for them otherwise. */
enum { MIN_COMPARED_BYTES = 2 << 10, MIN_ROOTED_BYTES = 64 << 10 };

typedef enum order_answer { NOT_YET, SAME_ORDER, OTHER_ORDER } order_answer;

static size_t bytes_of(const hk_request *t) { return hki_max(t->in_bytes, t->out_bytes); }

static bool may_compare(const hk_request *t)
{
    const hki_call *c = &t->entry->plan.call;
    const bool waits_for_all = !hki_op_rooted(c->op) || c->synchronous;
    return !t->tasks->routes->remote && !c->gloo_waits && t->tasks->health == HKI_WORKING &&
           bytes_of(t) >= (waits_for_all ? MIN_COMPARED_BYTES : MIN_ROOTED_BYTES);
}

bool hki_permuted_attach(hk_request *t, const hk_tool_strides *strides, bool has_model)
{
    t->permuted = hki_alloc_unaligned(sizeof *t->permuted);
    if (t->permuted) *t->permuted = (hki_permuted){.strides = *strides, .needs_copy = has_model};
    return t->permuted;
}

static void show_oldest(hki_tasks *tasks)
{
    hki_bulletin *own = tasks->routes->bulletin;
    const hk_request *t = tasks->dependencies.undecided.first;
    if (t) {
        atomic_store(&own->permuted_seq, HKI_PERMUTED_CHANGING);
        atomic_store(&own->permuted_hash, hki_strided_hash(&t->permuted->strides));
    }
    atomic_store(&own->permuted_seq, t ? t->seq : 0);
}

void hki_permuted_submit(hk_request *t)
{
    hki_undecided *list = &t->tasks->dependencies.undecided;
    t->permuted->is_undecided = !t->permuted->needs_copy && may_compare(t);
    t->permuted->needs_copy = !t->permuted->is_undecided;
    if (t->permuted->needs_copy) return;
    *(list->first ? &list->last->permuted->next : &list->first) = t;
    list->last = t;
    if (list->first == t) show_oldest(t->tasks);
}

/* A peer cannot agree on a later call before this rank has decided this one. */
static order_answer ask(const hki_routes *routes, uint32_t peer, uint64_t seq)
{
    uint64_t entered = 0, finished;
    hki_peer_calls(routes, peer, &entered, &finished);
    const hki_bulletin *its = routes->local->ops->bulletin(routes->local, peer);
    if (!its || atomic_load(&its->entered) < seq) return NOT_YET;
    const uint64_t shown = atomic_load(&its->permuted_seq);
    const bool is_same = shown == seq ? atomic_load(&its->permuted_hash) ==
                                            atomic_load(&routes->bulletin->permuted_hash)
                                      : atomic_load(&its->agreed_seq) == seq;
    if ((shown && shown < seq) || shown == HKI_PERMUTED_CHANGING ||
        atomic_load(&its->permuted_seq) != shown || atomic_load(&its->uid) != routes->shape.uid)
        return NOT_YET;
    return is_same ? SAME_ORDER : OTHER_ORDER;
}

static bool decide_oldest(hki_tasks *tasks)
{
    const hki_routes *routes = tasks->routes;
    const hk_request *t = tasks->dependencies.undecided.first;
    hki_permuted *p = t->permuted;
    for (; p->peer < routes->shape.ranks && !p->needs_copy; p->peer++) {
        if (p->peer == routes->shape.rank) continue;
        const order_answer answer = ask(routes, p->peer, t->seq);
        if (answer == NOT_YET) return false;
        p->needs_copy = answer == OTHER_ORDER;
    }
    if (!p->needs_copy) atomic_store(&routes->bulletin->agreed_seq, t->seq);
    p->is_undecided = p->is_waiting = false;
    tasks->dependencies.undecided.first = p->next;
    show_oldest(tasks);
    tasks->engine->progress++;
    return true;
}

bool hki_permuted_prepare(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_permuted *p = t->permuted;
    while (p->is_undecided) {
        if (tasks->health != HKI_WORKING) return false;
        if (decide_oldest(tasks)) continue;
        tasks->dependencies.undecided.first->permuted->is_waiting = tasks->engine->polls = true;
        return false;
    }
    if (!p->needs_copy || p->copy || (p->copy = hki_pool_alloc(bytes_of(t)))) return true;
    hki_record_own_fault(tasks, "has no memory for a copy of a tensor: make it contiguous");
    return false;
}

void *hki_permuted_buffer(hk_request *t)
{
    hki_permuted *p = t->permuted;
    HKI_ASSERT(!p->is_undecided && p->needs_copy == !!p->copy);
    if (!p->copy) return t->out_bytes ? t->out : (void *)(uintptr_t)t->in;
    if (!p->is_packed && t->in_bytes) hki_strided_pack(p->copy, t->in, &p->strides);
    p->is_packed = true;
    return p->copy;
}

/* A call that fails stays in the status block: some peers may have agreed with it, and the others
 * must not decide otherwise. All later collectives fail too. */
static void unlist(hki_undecided *list, const hk_request *t)
{
    hk_request **at = &list->first, *before = NULL;
    for (; *at != t; at = &before->permuted->next)
        before = *at;
    *at = t->permuted->next;
    if (list->last == t) list->last = before;
}

void hki_permuted_detach(hk_request *t, hk_status status)
{
    hki_permuted *p = t->permuted;
    const bool is_source = t->signature->op == HKI_BROADCAST && t->in_bytes;
    if (p->is_undecided) unlist(&t->tasks->dependencies.undecided, t);
    if (!status && p->is_packed && t->out_bytes && !is_source)
        hki_strided_unpack(t->out, p->copy, &p->strides);
    hki_pool_free(p->copy);
    hki_free(p);
    t->permuted = NULL;
}
