/* SPDX-License-Identifier: Apache-2.0 */
#include "sim/schedule.h"

#include "plan/pipeline.h"

#include <stdlib.h>

/* While schedules are written. */
typedef struct scribe {
    hki_schedules *s;
    const hki_algo *algo;
    hki_call call;
    hki_plan plan;
    const char *why;
} scribe;

/* ---- From a plan to a schedule */

/* The reverse of hki_schedules_peer. */
static uint32_t relative(const hki_schedules *s, uint32_t rank, uint32_t peer)
{
    if (s->by_bits) return rank ^ peer;
    const uint32_t base = rank - rank % s->n;
    return peer >= base ? peer - base : peer + s->ranks - base;
}

static int by_peer(const void *a, const void *b)
{
    const uint32_t x = ((const hki_action *)a)->peer, y = ((const hki_action *)b)->peer;
    return (x > y) - (x < y);
}

static void add(hki_schedule *to, hki_action_kind kind, uint32_t peer, float bytes)
{
    to->actions[to->n++] = (hki_action){.kind = kind, .peer = peer, .bytes = bytes};
    to->readings += hki_action_reads(&to->actions[to->n - 1]);
}

static void add_step(const scribe *w, const hki_step *step, hki_schedule *to)
{
    const hki_plan *p = &w->plan;
    const uint32_t me = p->call.rank, first = to->n;
    const float bytes = (float)(hki_slice_elems(p, step->slice) * hk_dtype_size(p->call.dtype));
    if (step->kind == HKI_STEP_RECV || step->kind == HKI_STEP_AWAIT)
        add(to, HKI_ACTION_RECV, relative(w->s, me, step->peer), bytes);
    for (uint32_t i = 0; i < step->nsrc; i++)
        if (p->srcs[step->src + i].buf == HKI_MSG)
            add(to, HKI_ACTION_REDUCE, relative(w->s, me, p->srcs[step->src + i].first), bytes);
    /* All messages of a reduction are needed, in whatever order they come. */
    qsort(to->actions + first, to->n - first, sizeof *to->actions, by_peer);
    if (step->nsrc && to->n == first)
        add(to, HKI_ACTION_WORK, 0, step->kind == HKI_STEP_COPY ? bytes : 0);
    if (step->kind == HKI_STEP_REDUCE) to->actions[to->n - 1].reduced = bytes * (float)step->nsrc;
    for (uint32_t i = 0; i < step->nto; i++)
        add(to, i ? HKI_ACTION_REPEAT : HKI_ACTION_SEND, relative(w->s, me, p->peers[step->to + i]),
            bytes);
}

/* A range that wraps around within a rail goes in two messages. Which hosts need two depends on
 * where they are, so here they are one, at both ends. The actions of step b begin at `first`. */
static void join(const hki_plan *p, const hki_step *a, const hki_step *b, hki_schedule *s,
                 uint32_t first)
{
    const uint32_t hosts = p->call.layout->hosts, end = a->slice.first + a->slice.n;
    hki_action *second = &s->actions[first], *one = second - 1;
    if (a->slice.buf != b->slice.buf || end != b->slice.first + hosts ||
        a->slice.n + b->slice.n > hosts || one->kind != second->kind || one->peer != second->peer)
        return;
    one->bytes += second->bytes;
    one->reduced += second->reduced; /* of messages that are sent both are 0 still */
    s->readings -= hki_action_reads(second);
    s->n--;
    memmove(second, second + 1, (s->n - first) * sizeof *second);
}

/* Writes the schedule of one rank, without the numbers of readings. */
static hk_status write_one(scribe *w, uint32_t rank, hki_schedule *to)
{
    hki_plan *p = &w->plan;
    w->call.rank = rank;
    const hk_status status = hki_algo_plan(w->algo, &w->call, p);
    if (status) {
        w->why = p->error;
        return status;
    }
    w->s->span = p->span;
    w->s->stages = p->stage + 1U;
    w->s->blocks = hki_plan_blocks(p);
    w->s->block = p->longest * hk_dtype_size(p->call.dtype);
    hki_free(to->actions);
    *to = (hki_schedule){0};
    const size_t most = (size_t)p->nsteps + p->nsrcs + p->npeers + 1;
    if (most * w->s->n > HKI_SCHEDULES_ACTIONS) {
        w->why = "its plans are too long for so many ranks";
        return HK_UNSUPPORTED;
    }
    to->actions = hki_alloc(most * sizeof *to->actions);
    if (!to->actions) {
        w->why = "out of memory for schedules";
        return HK_NO_MEMORY;
    }
    for (uint32_t i = 0; i < p->nsteps; i++) {
        const uint32_t first = to->n;
        add_step(w, &p->steps[i], to);
        if (w->algo->traits & HKI_BY_SITE) continue; /* its messages are single blocks */
        if (first && first < to->n) join(p, &p->steps[i - 1], &p->steps[i], to, first);
    }
    return HK_OK;
}

/* ---- The rule */

static bool same(const hki_schedule *a, const hki_schedule *b)
{
    return a->n == b->n && !memcmp(a->actions, b->actions, a->n * sizeof *a->actions);
}

/* Does it keep peers within the ranks, and is there memory for it? */
static bool possible(uint32_t ranks, uint32_t n, bool by_bits)
{
    if (by_bits) return !(ranks & (ranks - 1));
    return n == ranks ? n <= HKI_SCHEDULES_OWN : (uint64_t)n * ranks <= HKI_SCHEDULES_PEERS;
}

/* Writes n schedules. *fits: they are also those of other ranks. */
static hk_status try_rule(scribe *w, uint32_t n, bool by_bits, bool *fits)
{
    hki_schedules *s = w->s;
    /* If the rule is wrong, most often the last rank shows it. */
    const uint32_t P = w->call.ranks,
                   others[] = {P - 1, 1, 2, 3, P / 2 - 1, P / 2, P / 8 * 5, P / 3};
    hki_schedule other = {0};
    hk_status status = HK_OK;
    hki_schedules_free(s);
    *s =
        (hki_schedules){.ranks = P, .n = n, .by_bits = by_bits, .of = hki_alloc(n * sizeof *s->of)};
    if (!s->of) status = HK_NO_MEMORY;
    *fits = true;
    for (uint32_t r = 0; !status && r < n; r++)
        status = write_one(w, r, &s->of[r]);
    for (uint32_t i = 0; !status && *fits && n < P && i < HKI_COUNT(others); i++) {
        status = write_one(w, others[i] % P, &other);
        *fits = !status && same(&other, &s->of[others[i] % P % n]);
    }
    hki_free(other.actions);
    return status;
}

/* ---- Who reads what */

/* The m-th message from a rank is read by the m-th reading from it. So the readings of schedule k
 * from a relative peer are a list, which starts in first[k * ranks + peer], and the messages to it
 * take them one after another. Entries are numbers + 1. */
static void list_readings(const hki_schedules *s, uint32_t k, uint32_t *first, uint32_t *next)
{
    uint32_t reading = s->of[k].readings;
    for (uint32_t i = s->of[k].n; i-- > 0;) {
        const hki_action *a = &s->of[k].actions[i];
        if (!hki_action_reads(a)) continue;
        uint32_t *list = &first[(size_t)k * s->ranks + a->peer];
        next[k * s->readings + --reading] = *list;
        *list = reading + 1;
    }
}

/* false: a message of schedule k has no reader. */
static bool number_messages(const hki_schedules *s, uint32_t k, uint32_t *first,
                            const uint32_t *next)
{
    for (uint32_t i = 0; i < s->of[k].n; i++) {
        hki_action *a = &s->of[k].actions[i];
        if (!hki_action_sends(a)) continue;
        const uint32_t peer = hki_schedules_peer(s, k, a->peer), there = peer % s->n;
        uint32_t *list = &first[(size_t)there * s->ranks + relative(s, peer, k)];
        if (!*list) return false;
        a->reading = *list - 1;
        *list = next[there * s->readings + a->reading];
    }
    return true;
}

static hk_status match(hki_schedules *s, const char **why)
{
    uint64_t messages = 0, readings = 0;
    for (uint32_t k = 0; k < s->n; k++) {
        s->readings = (uint32_t)hki_max(s->readings, s->of[k].readings);
        readings += s->of[k].readings;
    }
    uint32_t *first = hki_alloc((size_t)s->n * s->ranks * sizeof *first);
    uint32_t *next = hki_alloc((size_t)s->n * s->readings * sizeof *next);
    hk_status status = first && next ? HK_OK : HK_NO_MEMORY;
    for (uint32_t k = 0; !status && k < s->n; k++)
        list_readings(s, k, first, next);
    for (uint32_t k = 0; !status && k < s->n; k++) {
        for (uint32_t i = 0; i < s->of[k].n; i++)
            messages += hki_action_sends(&s->of[k].actions[i]);
        if (!number_messages(s, k, first, next)) status = HK_INVALID;
    }
    if (!status && messages != readings) status = HK_INVALID;
    if (status == HK_INVALID) *why = "messages and readings do not match";
    hki_free(first);
    hki_free(next);
    return status;
}

/* ---- */

void hki_schedules_free(hki_schedules *s)
{
    for (uint32_t k = 0; s->of && k < s->n; k++)
        hki_free(s->of[k].actions);
    hki_free(s->of);
    *s = (hki_schedules){0};
}

hk_status hki_schedules_write(hki_schedules *s, const hki_algo *algo, const hki_call *call,
                              const char **why)
{
    const uint32_t P = call->ranks, rules[][2] = {{1, 0}, {1, 1}, {call->layout->most, 0}, {P, 0}};
    scribe w = {.s = s, .algo = algo, .call = *call, .why = "out of memory for schedules"};
    hk_status status = HK_OK;
    bool fits = false;
    *s = (hki_schedules){0};
    for (uint32_t i = 0; !status && !fits && i < HKI_COUNT(rules); i++) {
        const uint32_t n = rules[i][0], by_bits = rules[i][1];
        if (possible(P, n, by_bits)) status = try_rule(&w, n, by_bits, &fits);
    }
    hki_plan_fini(&w.plan);
    if (!status && !fits) {
        w.why = "the plans of its ranks differ too much, because of the algorithm or because the "
                "vector has no equal parts: then up to 1024 ranks can be simulated";
        _Static_assert(HKI_SCHEDULES_OWN == 1024, "as the text says");
        status = HK_UNSUPPORTED;
    }
    if (!status) status = match(s, &w.why);
    if (!status) return HK_OK;
    *why = w.why;
    hki_schedules_free(s);
    return status;
}
