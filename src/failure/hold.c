/* SPDX-License-Identifier: Apache-2.0
 * Finds and words the calls that hold back others of their rank. */
#include "failure/failure.h"

#define SCANNED_TASKS 1024 /* from the oldest */
#define CALL_TEXT 112

typedef struct held_call {
    const hki_signature *signature; /* NULL: not known */
    uint64_t seq, number;
} held_call;

typedef struct hold {
    hk_flight_hold_reason reason;
    held_call earlier, later;
} hold;

static held_call call_of(const hk_request *t)
{
    return (held_call){t->signature, t->kind == HKI_TASK_COLLECTIVE ? t->seq : t->id,
                       t->record.number};
}

static bool blocks_thread(const hk_request *t)
{
    return t->record.awaited_us == HKI_AWAITED_NOW ||
           (t->group && t->group->record.awaited_us == HKI_AWAITED_NOW);
}

static bool is_awaited_before(const hk_request *t, const hk_request *earlier)
{
    return blocks_thread(t) || (t->event && !earlier->event && !blocks_thread(earlier));
}

/* A queue of collectives is normal, unless the program skips one of them in its waits. */
static hold hold_of_collective(const hk_request *t)
{
    const hk_request *head = t->tasks->channels[t->channel].head;
    if (t->started || !head || (t != head && !is_awaited_before(t, head))) return (hold){0};
    const hk_request *blocker = hki_dependency_blocker(t);
    if (blocker && (blocker->kind != HKI_TASK_COLLECTIVE || is_awaited_before(t, blocker)))
        return (hold){HK_FLIGHT_SAME_MEMORY, call_of(blocker), call_of(t)};
    if (t == head) return (hold){0};
    return (hold){HK_FLIGHT_SAME_CHANNEL, call_of(head), call_of(t)};
}

static hold hold_of(const hk_request *t)
{
    if (t->kind == HKI_TASK_GROUP) return (hold){0};
    if (t->blocked) return (hold){HK_FLIGHT_SAME_MEMORY, call_of(t), call_of(t->blocked)};
    if (t->holds_back || (t->group && t->group->holds_back))
        return (hold){.reason = HK_FLIGHT_SAME_TENSOR, .earlier = call_of(t)};
    if (t->kind == HKI_TASK_COLLECTIVE) return hold_of_collective(t);
    if (t->is_independent && t->p2p == HKI_P2P_NEW) {
        const hk_request *reader = hki_dependency_find_early_reader(t->tasks, t->out, t->out_bytes);
        if (reader) return (hold){HK_FLIGHT_SAME_MEMORY, call_of(reader), call_of(t)};
    }
    const hki_any_match *o = hki_p2p_lost_match(t);
    return o ? (hold){HK_FLIGHT_ANY_SOURCE, {&o->call, o->id, o->number}, call_of(t)} : (hold){0};
}

static hold find_hold(const hki_tasks *tasks)
{
    hold found = {0};
    const hk_request *t = tasks->is_unobserved || tasks->watch ? NULL : tasks->first;
    for (uint32_t n = 0; t && !found.reason && n < SCANNED_TASKS; n++, t = t->next)
        found = hold_of(t);
    return found;
}

static uint32_t short_number(const hki_tasks *tasks, held_call call)
{
    const hki_op_record op = {.number = call.number};
    const bool is_known = call.signature && hki_task_record_in_ring(&tasks->engine->recorder, &op);
    return is_known ? (uint32_t)HK_FLIGHT_HOLD_NUMBER(call.number) : 0;
}

hk_flight_hold hki_hold_record(const hki_tasks *tasks)
{
    const hold h = find_hold(tasks);
    return (hk_flight_hold){h.reason, short_number(tasks, h.earlier), short_number(tasks, h.later)};
}

static const char *call_text(const hki_routes *routes, held_call call, char out[CALL_TEXT])
{
    if (!call.signature) return "a later call";
    const hki_signature shown = hki_with_job_rank(routes, call.signature);
    hki_signature_text(&shown, call.seq, out, CALL_TEXT);
    return out;
}

void hki_hold_append(const hki_tasks *tasks, char *text, size_t capacity)
{
    const hki_routes *routes = tasks->routes;
    const hold h = find_hold(tasks);
    if (!h.reason) return;
    hki_writer out = {text, capacity, strlen(text)};
    hki_append(&out, ". ");
    hki_hold_text(&out, h.reason, hki_routes_job_rank(routes, routes->shape.rank),
                  call_text(routes, h.earlier, (char[CALL_TEXT]){0}),
                  call_text(routes, h.later, (char[CALL_TEXT]){0}));
}
