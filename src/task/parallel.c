/* SPDX-License-Identifier: Apache-2.0 */
#include "task/task.h"

#include "diag/log.h"
#include "net/part_port.h"

#define ADVANCE_BYTES ((size_t)512 << 10) /* of each block, after which a thread looks around */
/* Of a thread in one region: about 15 ms, or 1 ms if other operations need the engine. */
#define LONG_REGION 48
#define SHORT_REGION 4

typedef struct hki_call_part {
    hki_run run;
    hki_program program;
    hki_part_port port;
    hki_run_state state;
    uint32_t steps_before; /* run.steps_done at its start */
    bool is_started;
    bool is_moving; /* the last time that a region advanced it */
    hki_store memory;
    void *lists[]; /* those of `run`, and port.in */
} hki_call_part;

static hki_split_call *call_of(const hk_request *t) { return t->tasks->parallel.calls[t->channel]; }

/* The worker channels of the usual channels alternate. */
static uint32_t worker_channel(const hki_tasks *tasks, uint32_t channel, uint32_t k)
{
    return tasks->routes->shape.channels + (k - 1) * HKI_CHANNELS + channel;
}

/* With `auto`, a program gets workers only if it has the progress thread. */
static bool allows_workers(const hki_tasks *tasks)
{
    return !tasks->routes->peers[tasks->routes->shape.rank]->threads.is_auto ||
           tasks->engine->thread.started;
}

static uint32_t own_threads(const hki_tasks *tasks)
{
    const hki_routes *routes = tasks->routes;
    return allows_workers(tasks) ? routes->peers[routes->shape.rank]->threads.count : 1;
}

/* ---- Before the call */

static hki_call_part *new_part(size_t ranks)
{
    const size_t length = hki_run_lists_length(ranks);
    hki_call_part *part = hki_alloc(sizeof *part + length * sizeof(void *) + ranks);
    if (!part) return NULL;
    hki_run_set_lists(&part->run, part->lists, ranks);
    part->port.in = (hki_part_channel *)(part->lists + length);
    return part;
}

bool hki_parallel_prepare(hki_tasks *tasks)
{
    for (uint32_t c = 0; c < HKI_CHANNELS; c++) {
        hki_split_call **call = &tasks->parallel.calls[c];
        if (!*call) *call = hki_alloc(sizeof **call);
        if (!*call) return false;
        for (uint32_t k = 0; k <= tasks->cache.split_parts; k++) {
            hki_call_part **part = &(*call)->parts[k];
            if (!*part) *part = new_part(tasks->routes->shape.ranks);
            if (!*part) return false;
            if (k && !hki_routes_open_remote(tasks->routes, worker_channel(tasks, c, k)))
                return false;
        }
    }
    return true;
}

static void start_part(const hk_request *t, uint32_t k, void *temp, void *done)
{
    const hki_split_call *call = call_of(t);
    hki_call_part *part = call->parts[k];
    part->run.port = k ? &part->port.port : call->whole.port;
    part->run.base[HKI_TEMP] = temp;
    part->run.lent = done;
    hki_run_start_part(&part->run, &part->program, &call->whole, t->entry->split, k);
    part->steps_before = part->run.steps_done;
    part->is_started = true;
}

/* The oldest part has the usual channel, and its working memory if the part has none. */
static void make_oldest(const hk_request *t, uint32_t k)
{
    hki_split_call *call = call_of(t);
    hki_call_part *part = call->parts[k];
    call->oldest = k;
    if (!part->port.out) part->port.out = HKI_USUAL_CHANNEL;
    if (!part->is_started) start_part(t, k, call->whole.base[HKI_TEMP], call->whole.lent);
}

void hki_parallel_start(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_routes *routes = tasks->routes;
    hki_split_call *call = call_of(t);
    const bool uses_workers = routes->remote || allows_workers(tasks);
    /* Then no peer can use a worker channel, and a whole run has the same order of messages. */
    if (!uses_workers && !hki_op_own_counts(t->entry->plan.call.op)) return;
    t->is_split = true;
    call->whole = t->run;
    call->connected = uses_workers ? HKI_NOT_YET : HKI_BROKEN;
    call->on_workers = 0;
    for (uint32_t k = 0; k <= t->entry->split.parts; k++) {
        hki_call_part *part = call->parts[k];
        part->state = HKI_RUN_BLOCKED;
        part->is_started = part->is_moving = false;
        part->port = (hki_part_port){.port = {.ops = &hki_part_port_ops,
                                              .ranks = routes->shape.ranks,
                                              .rank = routes->shape.rank},
                                     .in = memset(part->port.in, 0, routes->shape.ranks),
                                     .fingerprint = t->fingerprint,
                                     .has_origins = t->entry->plan.call.has_origins};
        if (!k || !uses_workers) continue;
        const uint32_t c = worker_channel(tasks, t->channel, k);
        if (!hki_routes_open_channel(routes, c)) call->connected = HKI_BROKEN;
        part->port.channel[HKI_WORKER_CHANNEL] = routes->port[c] ? routes->port[c]
                                                                 : routes->remote_port[c];
    }
    make_oldest(t, 0);
}

/* ---- Worker channels */

/* Connects a worker channel to the ranks that its part sends to, and the local ones it reads. */
static hki_go connect_channel(const hk_request *t, uint32_t c)
{
    const hki_routes *routes = t->tasks->routes;
    const hki_plan *plan = &t->entry->plan;
    size_t worst = hki_routes_connect_worker(routes, c, routes->shape.rank);
    for (uint32_t i = 0; i < plan->nsteps && worst != HKI_BROKEN; i++) {
        const hki_step *s = &plan->steps[i];
        if (s->kind >= HKI_STEP_POST || !hki_split_has_step(&t->entry->program, t->entry->split, i))
            continue;
        for (uint32_t k = 0; k < s->nto; k++)
            worst = hki_max(worst, hki_routes_connect_worker(routes, c, plan->peers[s->to + k]));
        if (s->kind == HKI_STEP_RECV && hki_routes_local(routes, s->peer))
            worst = hki_max(worst, hki_routes_connect_worker(routes, c, s->peer));
        for (const hki_slice *src = plan->srcs + s->src; src < plan->srcs + s->src + s->nsrc; src++)
            if (src->buf == HKI_MSG && hki_routes_local(routes, src->first))
                worst = hki_max(worst, hki_routes_connect_worker(routes, c, src->first));
    }
    return (hki_go)worst;
}

/* Moves all parts that have not begun to their worker channels, once all of these are connected. So
 * the usual channel carries a prefix of a call's messages. */
static void connect_parts(const hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_split_call *call = call_of(t);
    const uint32_t parts = t->entry->split.parts;
    size_t worst = HKI_GO;
    for (uint32_t k = 1; k <= parts && worst != HKI_BROKEN; k++)
        worst = hki_max(worst, connect_channel(t, worker_channel(tasks, t->channel, k)));
    call->connected = (hki_go)worst;
    if (call->connected != HKI_GO) return;
    const size_t temp = hki_program_temp_bytes(&t->entry->program),
                 done = hki_program_done_bytes(&t->entry->program);
    for (uint32_t k = 1; k <= parts; k++) {
        hki_call_part *part = call->parts[k];
        const bool has_memory = hki_store_grow(&part->memory, temp + done); /* or for later calls */
        if (k <= call->oldest) continue;
        part->port.out = HKI_WORKER_CHANNEL;
        if (has_memory) start_part(t, k, part->memory.at, (uint8_t *)part->memory.at + temp);
    }
    call->on_workers = parts - call->oldest;
    tasks->parallel.has_work = true;
    tasks->engine->progress++;
    hki_engine_wake(tasks->engine); /* an issuing call leaves the parts to whoever waits */
    hki_workers_start(&tasks->engine->workers, own_threads(tasks));
    if (tasks->parallel.has_logged) return;
    tasks->parallel.has_logged = true;
    HKI_LOG(INFO, TUNING, tasks->routes->shape.rank, "%s #%llu: %u parts, threads: %u",
            hki_op_name(t->entry->plan.call.op), (unsigned long long)t->seq, parts,
            (uint32_t)hki_min(own_threads(tasks), tasks->engine->workers.started + 1));
}

/* ---- During the call */

/* Returns whether anything has moved. */
static bool advance_part(hki_call_part *part)
{
    if (part->state != HKI_RUN_BLOCKED) return false;
    const uint32_t before = part->run.steps_done;
    part->state = hki_run_event_bounded(&part->run,
                                        (uint32_t)(ADVANCE_BYTES / part->program.slot_bytes));
    return part->run.steps_done != before || part->state != HKI_RUN_BLOCKED;
}

/* Runs on any thread. A part that is done may still have queued messages. */
static bool advance(void *arg, uint32_t item)
{
    hki_call_part *part = ((hki_call_part **)arg)[item];
    hki_port *worker = part->port.channel[HKI_WORKER_CHANNEL];
    const bool moved = worker->ops->progress && worker->ops->progress(worker);
    part->is_moving = advance_part(part);
    return moved || part->is_moving;
}

/* Appends the parts that workers may run, and takes the usual channel away from them. */
static uint32_t list_parts(const hk_request *t, hki_call_part **parts)
{
    const hki_split_call *call = call_of(t);
    uint32_t n = 0;
    for (uint32_t k = 0; k < call->on_workers; k++) {
        hki_call_part *part = call->parts[t->entry->split.parts + 1 - call->on_workers + k];
        part->port.channel[HKI_USUAL_CHANNEL] = NULL;
        if (part->is_started) parts[n++] = part;
    }
    return n;
}

/* A caller that only polls wants to return. */
static bool is_only_waiter(const hki_engine *e)
{
    if (e->waiting_callers) return e->waiting_callers == 1;
    return e->thread.started && pthread_equal(pthread_self(), e->thread.id);
}

bool hki_parallel_run_workers(hki_tasks *tasks)
{
    hki_engine *e = tasks->engine;
    hki_call_part *parts[HKI_WORKER_CHANNELS];
    const hk_request *heads[HKI_CHANNELS] = {tasks->channels[0].head, tasks->channels[1].head};
    const bool is_reversed = heads[0] && heads[1] && heads[1]->seq < heads[0]->seq;
    bool is_alone = e->unfinished + tasks->p2p.open == tasks->unfinished && is_only_waiter(e);
    uint32_t n = 0;
    for (uint32_t c = 0; c < HKI_CHANNELS; c++) {
        const hk_request *t = heads[c ^ is_reversed]; /* threads begin with the first items */
        const uint32_t listed = t && t->is_split ? list_parts(t, parts + n) : 0;
        is_alone &= !t || listed;
        n += listed;
    }
    if (!n) return false;
    const hki_region region = {
        .advance = advance,
        .arg = parts,
        .items = n,
        .threads = (uint32_t)hki_min(hki_min(own_threads(tasks), e->workers.started + 1), n),
        .advances = e->has_finished ? 0
                    : is_alone      ? LONG_REGION
                                    : SHORT_REGION,
        .has_work = tasks->parallel.has_work && !e->has_finished,
        /* A second waiting caller wants the lock all the time. */
        .yields_to = e->waiting_callers < 2 ? &e->lock : NULL};
    const hki_region_end end = hki_workers_run(&e->workers, &region);
    tasks->parallel.has_work = end == HKI_REGION_PAUSED;
    e->paused_region |= end == HKI_REGION_PAUSED;
    e->progress += end != HKI_REGION_IDLE;
    return true;
}

static void add_coding(hki_encoded *sum, const hki_encoded *part)
{
    sum->plain_bytes += part->plain_bytes;
    sum->bytes += part->bytes;
    sum->values += part->values;
    sum->losses += part->losses;
    sum->ns += part->ns;
}

/* Describes all parts by the first that has failed, or else by the oldest. */
static hki_run_state summarize(hk_request *t)
{
    const hki_split_call *call = call_of(t);
    const hki_call_part *deciding = call->parts[call->oldest];
    hki_encoded coding = {.now_ns = call->whole.coding.now_ns};
    uint32_t steps = 0;
    for (uint32_t k = 0; k <= t->entry->split.parts; k++) {
        const hki_call_part *part = call->parts[k];
        if (!part->is_started) continue;
        steps += part->run.steps_done - part->steps_before;
        add_coding(&coding, &part->run.coding);
        /* Only the messages of part 0 tell how the counts of two ranks differ. */
        if (part->state == HKI_RUN_FAILED && deciding->state != HKI_RUN_FAILED &&
            (call->oldest || part->run.status != HK_MISMATCH))
            deciding = part;
    }
    t->run = deciding->run;
    t->run.steps_done = steps;
    t->run.coding = coding;
    return deciding->state;
}

hki_run_state hki_parallel_run(hk_request *t)
{
    hki_split_call *call = call_of(t);
    const uint32_t parts = t->entry->split.parts;
    if (call->connected == HKI_NOT_YET) connect_parts(t);
    for (;;) {
        hki_call_part *part = call->parts[call->oldest];
        part->port.channel[HKI_USUAL_CHANNEL] = call->whole.port;
        if (!part->is_moving && advance_part(part)) t->tasks->engine->progress++;
        if (part->state != HKI_RUN_DONE) break;
        if (part->program.pipeline.lag) hki_trim_temp(&part->run, HKI_KEPT_TEMP_BYTES / parts);
        if (call->oldest == parts) break;
        make_oldest(t, call->oldest + 1);
    }
    return summarize(t);
}

void hki_parallel_free(hki_parallel *p)
{
    for (uint32_t c = 0; c < HKI_CHANNELS && p->calls[c]; c++) {
        for (uint32_t k = 0; k <= HKI_MAX_THREADS && p->calls[c]->parts[k]; k++) {
            hki_free(p->calls[c]->parts[k]->memory.at);
            hki_free(p->calls[c]->parts[k]);
        }
        hki_free(p->calls[c]);
    }
}
