/* SPDX-License-Identifier: Apache-2.0 */
#include "task/task.h"

#include "diag/log.h"
#include "task/staging/staging.h"

#define ADVANCE_BYTES ((size_t)512 << 10) /* of each block, after which a thread looks around */
/* Of a thread in one region: about 15 ms, or 1 ms if other operations need the engine. */
#define LONG_REGION 48
#define SHORT_REGION 4
#define MAX_RETRIES 64
/* Calls with their own counts vote without knowing their size. After every MISSES small ones they
 * pause, for a growing number of calls. */
#define MISSES 8
#define MAX_PAUSE 1024

/* The words of a vote. MISSING counts the worker channels that a rank cannot use now. */
enum { WANTED, MISSING, CONNECTING, CHUNKS };

typedef struct hki_call_part {
    hki_run run;
    hki_program program; /* the task's, up to the part's last chunk */
    hki_run_state state;
    uint32_t first_chunk;
    hki_store memory;
} hki_call_part;

/* ---- Before the call */

/* With `auto`, a program gets workers only if it has the progress thread. */
static uint32_t own_threads(const hki_tasks *tasks)
{
    const hki_threads *own = &tasks->routes->peers[tasks->routes->shape.rank]->threads;
    return own->is_auto && !tasks->engine->thread.started ? 1 : own->count;
}

/* A worker channel has one TCP stream, so a link that needs more streams gets more parts. Shared
 * memory buffers little, so each thread gets a second part for when its peer is late. */
static uint32_t wanted_parts(const hk_request *t)
{
    const hki_routes *routes = t->tasks->routes;
    const uint32_t threads = own_threads(t->tasks);
    if (hki_op_own_counts(t->entry->plan.call.op) &&
        hki_max(t->in_bytes, t->out_bytes) < t->tasks->cache.split_bytes[0])
        return 1;
    if (threads == 1) return 1;
    if (!routes->remote) return (uint32_t)hki_min(2ULL * threads, HKI_MAX_THREADS);
    return (uint32_t)hki_max(threads, hki_streams(&routes->shape, routes->peers));
}

/* Sets the working memory of the part's run. Returns false if there is none. */
static bool provide_memory(hki_call_part *part, const hki_program *g)
{
    const size_t ranks = g->plan->call.ranks, temp = hki_program_temp_bytes(g),
                 done = hki_round_up(hki_program_done_bytes(g), HKI_LINE),
                 lists = (4 * ranks + 2) * sizeof(void *);
    hki_store *memory = &part->memory;
    if (memory->bytes < temp + done + lists) {
        hki_free(memory->at);
        memory->at = hki_alloc_unset(temp + done + lists);
        memory->bytes = memory->at ? temp + done + lists : 0;
    }
    if (!memory->at) return false;
    hki_run *r = &part->run;
    r->base[HKI_TEMP] = memory->at;
    r->lent = memset(r->base[HKI_TEMP] + temp, 0, done + lists);
    r->places = (void **)(r->lent + done / sizeof *r->lent);
    r->sources = (const void **)r->places + ranks + 1;
    r->marks = (uint32_t *)(r->places + 3 * ranks + 1);
    return true;
}

/* Gets all that part k needs. HKI_BROKEN: something cannot be had. */
static hki_go prepare(const hk_request *t, uint32_t k)
{
    hki_call_part **part = &t->tasks->parallel.parts[k];
    const hki_plan *plan = &t->entry->plan;
    if (t->staged && !t->staged->host_access) return HKI_BROKEN;
    if (!*part) *part = hki_alloc(sizeof **part);
    if (!*part || !provide_memory(*part, &t->entry->program)) return HKI_BROKEN;
    return hki_routes_connect_worker(t->tasks->routes, k, plan->peers, plan->npeers);
}

static void begin_vote(const hk_request *t)
{
    hki_parallel *p = &t->tasks->parallel;
    const uint32_t wanted = wanted_parts(t), parts = (uint32_t)hki_max(wanted, p->wanted);
    uint32_t ready = 0;
    bool connects = false;
    for (uint32_t k = 0; parts > 1 && k < parts; k++) {
        const hki_go go = prepare(t, k);
        if (go == HKI_BROKEN) break;
        connects |= go == HKI_NOT_YET;
        ready += !connects;
    }
    p->vote = (hki_vote){.words = {[WANTED] = wanted,
                                   [MISSING] = HKI_MAX_THREADS - ready,
                                   [CONNECTING] = connects,
                                   [CHUNKS] = t->entry->program.chunks}};
}

/* Takes the result of a vote. Returns false if another one may give more parts. */
static bool end_vote(hki_parallel *p)
{
    const uint32_t *words = p->vote.words, before = p->wanted,
                   ready = HKI_MAX_THREADS - (uint32_t)hki_min(words[MISSING], HKI_MAX_THREADS);
    p->wanted = (uint32_t)hki_min(words[WANTED], HKI_MAX_THREADS);
    const uint32_t useful = (uint32_t)hki_min(p->wanted, words[CHUNKS]);
    p->used = (uint32_t)hki_min(useful, ready);
    if (useful < 2) return true;
    p->retries = words[CONNECTING] ? (uint32_t)hki_min(p->retries + 1, MAX_RETRIES) : 0;
    return p->used == useful || (p->wanted <= before && p->retries % MAX_RETRIES == 0);
}

static void schedule_next_vote(hki_channel *ch, const hk_request *t)
{
    ch->missed_votes = t->split == HKI_SPLIT ? 0 : ch->missed_votes + 1;
    if (ch->missed_votes % MISSES == 0)
        ch->next_vote_seq = t->seq + hki_min(4 * ch->missed_votes, MAX_PAUSE);
}

hki_run_state hki_parallel_vote(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_parallel *p = &tasks->parallel;
    if (t->split == HKI_UNDECIDED) {
        if (hki_tasks_finished(tasks) + 1 < t->seq || !hki_task_clear(t)) return HKI_RUN_BLOCKED;
        hki_task_begin_run(t, NULL, NULL);
        t->split = HKI_VOTING;
        t->started = true;
        begin_vote(t);
    }
    const hki_run_state state = hki_vote_advance(&p->vote, &t->run);
    if (state != HKI_RUN_DONE) return state;
    tasks->engine->progress++;
    if (!end_vote(p)) {
        begin_vote(t);
        hki_engine_wake(tasks->engine);
        return HKI_RUN_BLOCKED; /* so that the engine looks after the connections */
    }
    t->split = p->used > 1 ? HKI_SPLIT : HKI_WHOLE;
    t->started = false;
    if (hki_op_own_counts(t->entry->plan.call.op))
        schedule_next_vote(&tasks->channels[t->channel], t);
    return state;
}

void hki_parallel_start(hk_request *t)
{
    hki_tasks *tasks = t->tasks;
    hki_parallel *p = &tasks->parallel;
    hki_workers *workers = &tasks->engine->workers;
    const hki_program *g = &t->entry->program;
    const uint64_t chunks = p->vote.words[CHUNKS];
    for (uint32_t k = 0; k < p->used; k++) {
        hki_call_part *part = p->parts[k];
        part->state = HKI_RUN_BLOCKED;
        part->first_chunk = (uint32_t)hki_min(chunks * k / p->used, g->chunks);
        part->program = *g;
        part->program.chunks = (uint32_t)hki_min(chunks * (k + 1) / p->used, g->chunks);
        hki_run_start_part(&part->run, &t->run, &part->program, part->first_chunk,
                           tasks->routes->port[tasks->routes->shape.channels + k]);
    }
    const uint32_t threads = (uint32_t)hki_min(own_threads(tasks), p->used);
    hki_workers_start(workers, threads);
    p->threads = (uint32_t)hki_min(threads, workers->started + 1);
    p->has_work = true;
    hki_engine_wake(tasks->engine); /* an issuing call leaves the parts to whoever waits */
    if (p->used <= p->logged) return;
    p->logged = p->used;
    HKI_LOG(INFO, TUNING, tasks->routes->shape.rank, "%s #%llu: %u parts, threads: %u",
            hki_op_name(g->plan->call.op), (unsigned long long)t->seq, p->used, p->threads);
}

/* ---- During the call */

/* Runs on any thread. A part that is done may still have queued messages. */
static bool advance(void *arg, uint32_t k)
{
    hki_call_part *part = ((hki_parallel *)arg)->parts[k];
    hki_run *r = &part->run;
    const uint32_t before = r->steps_done;
    const bool moved = r->port->ops->progress && r->port->ops->progress(r->port);
    if (part->state != HKI_RUN_BLOCKED) return moved;
    part->state = hki_run_event_bounded(r, (uint32_t)(ADVANCE_BYTES / part->program.slot_bytes));
    return moved || r->steps_done != before;
}

static void add_coding(hki_encoded *sum, const hki_encoded *part)
{
    sum->plain_bytes += part->plain_bytes;
    sum->bytes += part->bytes;
    sum->values += part->values;
    sum->losses += part->losses;
    sum->ns += part->ns;
}

/* Returns the first part that has failed, or else the first that is not done, or the last. */
static const hki_call_part *deciding_part(const hki_parallel *p)
{
    const hki_call_part *found = p->parts[0];
    /* Only the messages of chunk 0 tell how the counts of two ranks differ. */
    const bool compares = found->state == HKI_RUN_BLOCKED && !found->run.chunk;
    for (uint32_t k = 1; k < p->used && found->state != HKI_RUN_FAILED; k++) {
        const hki_call_part *part = p->parts[k];
        if (found->state == HKI_RUN_DONE ||
            (part->state == HKI_RUN_FAILED && !(compares && part->run.status == HK_MISMATCH)))
            found = part;
    }
    return found;
}

hki_run_state hki_parallel_run(hk_request *t)
{
    hki_parallel *p = &t->tasks->parallel;
    hki_engine *e = t->tasks->engine;
    const bool is_alone = e->unfinished + t->tasks->p2p.open == t->tasks->unfinished;
    /* The program may want to issue a call. A second waiting caller wants the lock all the time. */
    const bool yields = !hki_recorder_is_issuer(&e->recorder) && e->waiting_callers < 2;
    const hki_region region = {.advance = advance,
                               .arg = p,
                               .items = p->used,
                               .threads = p->threads,
                               .advances = is_alone ? LONG_REGION : SHORT_REGION,
                               .has_work = p->has_work,
                               .yields_to = yields ? &e->lock : NULL};
    const hki_region_end end = hki_workers_run(&e->workers, &region);
    p->has_work = end == HKI_REGION_PAUSED;
    e->progress += end != HKI_REGION_IDLE;

    const hki_call_part *deciding = deciding_part(p);
    t->run = deciding->run;
    t->run.steps_done = 0;
    t->run.coding = (hki_encoded){.now_ns = t->run.coding.now_ns};
    for (uint32_t k = 0; k < p->used; k++) {
        const hki_call_part *part = p->parts[k];
        t->run.steps_done += part->run.steps_done - part->first_chunk * t->entry->plan.nsteps;
        add_coding(&t->run.coding, &part->run.coding);
        if (deciding->state == HKI_RUN_DONE && part->program.pipeline.lag)
            hki_trim_temp(&part->run, HKI_KEPT_TEMP_BYTES / p->used);
    }
    e->paused_region = p->has_work && deciding->state == HKI_RUN_BLOCKED;
    return deciding->state;
}

bool hki_task_needs(const hk_request *t, uint32_t peer)
{
    const hki_parallel *p = &t->tasks->parallel;
    if (t->split == HKI_VOTING) return peer == t->run.waiting_for;
    if (t->split != HKI_SPLIT) return hki_run_needs(&t->run, peer);
    for (uint32_t k = 0; k < p->used; k++)
        if (hki_run_needs(&p->parts[k]->run, peer)) return true;
    return false;
}

void hki_parallel_free(hki_parallel *p)
{
    for (uint32_t k = 0; k < HKI_MAX_THREADS && p->parts[k]; k++) {
        hki_free(p->parts[k]->memory.at);
        hki_free(p->parts[k]);
    }
}
