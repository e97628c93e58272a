/* SPDX-License-Identifier: Apache-2.0 */
#include "task/ways.h"

#include "diag/log.h"
#include "os/os.h"
#include "task/task.h"

#include <stdlib.h>
#include <string.h>

#define LEAST 4096 /* bytes of a call that is worth a trial */
/* Calls of each way in a bout. They take two channels in turn: on one alone, the ring would be
 * smaller, and slower, than it is. One call of LONG_BYTES passes through its ring many times. */
#define CALLS 2
#define LONG_BYTES ((size_t)1 << 20)
/* Calls from way to way: between its trials the best way serves, so that a few calls in a row are
 * not all slow. The first bouts are dense, as nothing better is known yet. */
#define SPREAD 6
#define EARLY_BOUTS 2                  /* whose results count at once */
#define GUESSED 8                      /* calls before the first bout, if there is a guess */
#define COLD_BYTES ((size_t)256 << 10) /* the same otherwise: nobody has read a new ring */
#define ASKED 16                       /* calls after which the choice is looked up again */
#define APART 256                      /* calls from bout to bout in the end */

/* ---- A trial */

static hki_way best_of(const hki_trial *t) { return t->best ? t->best : HKI_WAY_RING; }

void hki_trial_begin(hki_trial *t, size_t bytes, bool has_guess)
{
    t->repeats = bytes >= LONG_BYTES ? 1 : CALLS;
    t->bout = (uint32_t)hki_max(has_guess ? GUESSED : 1, COLD_BYTES / bytes);
}

/* Later on, a way is left for one that was clearly faster in two bouts in a row: what else
 * happens on the machine hits one call, and not another. */
static void conclude(hki_trial *t)
{
    const hki_way best = best_of(t);
    hki_way fastest = best;
    uint64_t ns[HKI_WAYS];
    bool both = true; /* else it would be unfair to some ways */
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        both = both && !t->ns[w] == !t->theirs[w];
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        ns[w] = !both            ? t->ns[w]
                : t->is_exchange ? hki_min(t->ns[w], t->theirs[w])
                                 : hki_max(t->ns[w], t->theirs[w]);
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        if (ns[w] && ns[w] < ns[fastest] && ns[w] < ns[best] / 8 * 7) fastest = w;
    t->best = t->bouts++ < EARLY_BOUTS || fastest == t->rival ? fastest : best;
    t->rival = fastest;
    memset(t->ns, 0, sizeof t->ns);
    memset(t->theirs, 0, sizeof t->theirs);
}

/* What seemed clearly faster than the best way is compared with that once more, without others. */
static bool in_question(const hki_trial *t, hki_way way)
{
    return !t->rival || t->rival == t->best || way == t->rival || way == best_of(t);
}

hki_way hki_trial_next(hki_trial *t, unsigned ways)
{
    const uint32_t n = t->calls++;
    if (n < t->bout) return HKI_WAY_UNKNOWN;
    const uint32_t spread = t->bouts < EARLY_BOUTS ? t->repeats : SPREAD;
    uint32_t turn = (n - t->bout) / spread;
    const bool tries = (n - t->bout) % spread < t->repeats;
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        if (ways >> w & 1 && turn-- == 0)
            return tries && in_question(t, w) ? w : HKI_WAY_UNKNOWN;
    conclude(t);
    t->ended = n;
    /* Ranks that have begun a few calls apart are in step again from here on. */
    t->bout = (uint32_t)hki_round_up(n + GUESSED, t->bouts > 2 ? APART : 8U << 2 * t->bouts);
    return HKI_WAY_UNKNOWN;
}

/* All end a bout with the same call. So what was found is there by the next one. */
bool hki_trial_rests(const hki_trial *t)
{
    return t->bouts && (t->calls - t->ended) % ASKED != 1 && t->calls < t->bout;
}

void hki_trial_end(hki_trial *t, hki_way way, uint64_t ns)
{
    if (!t->ns[way] || ns < t->ns[way]) t->ns[way] = ns;
}

/* ---- The choice: one rank's, of those of this host. All know it by its board: four bits of its
 * operation's entry for each size. */

static uint32_t size_of(size_t bytes)
{
    const int doublings = __builtin_clzll(LEAST) - __builtin_clzll(hki_max(bytes, LEAST));
    return hki_min((uint32_t)doublings / 2, HKI_WAY_SIZES - 1);
}

/* The status block has no room for rows of send, receive and group. */
static uint32_t row_of(hki_op op) { return op - (op > HKI_GROUP ? HKI_OPS - HKI_COLLECTIVES : 0); }

static hki_way way_in(uint32_t row, uint32_t size)
{
    const uint32_t way = row >> 4 * size & 15;
    return way < HKI_WAYS ? (hki_way)way : HKI_WAY_UNKNOWN;
}

static uint32_t with_way(uint32_t row, uint32_t size, hki_way way)
{
    return (row & ~(15U << 4 * size)) | (uint32_t)way << 4 * size;
}

unsigned hki_ways_possible(bool with_cma)
{
    return 1U << HKI_WAY_RING | (unsigned)hki_copy_has(HKI_STRING_STORES) << HKI_WAY_STRING |
           (unsigned)hki_copy_has(HKI_STREAMING_STORES) << HKI_WAY_STREAMED |
           (unsigned)with_cma << HKI_WAY_FETCHED;
}

/* A reduction says little about a copy, since it is never timed with CMA. */
hki_way hki_ways_guess(const hki_tasks *tasks, hki_op op, size_t bytes, unsigned ways)
{
    hki_way guess = HKI_WAY_UNKNOWN;
    uint32_t least = UINT32_MAX;
    for (uint32_t i = 0; i < HKI_COLLECTIVES; i++) {
        const hki_op other = hki_collectives[i];
        const uint32_t row = tasks->engine->copy_ways[row_of(other)];
        const uint32_t apart = (other != op) + 8 * (hki_op_reduces(other) != hki_op_reduces(op));
        for (uint32_t size = 0; row && size < HKI_WAY_SIZES; size++) {
            const uint32_t distance = apart + 2 * (uint32_t)abs((int)size - (int)size_of(bytes));
            if (!(ways >> way_in(row, size) & 1) || distance >= least) continue;
            guess = way_in(row, size);
            least = distance;
        }
    }
    return guess;
}

void hki_ways_open(hki_tasks *tasks)
{
    const hki_routes *routes = tasks->routes;
    uint32_t *local = tasks->ways.local, n = 0;
    if (tasks->ways.mode == HKI_COPY_BY_RING) return; /* nobody asks */
    for (uint32_t r = 0; r < routes->shape.ranks && n < 2; r++)
        if (hki_routes_local(routes, r)) local[n++] = r;
    if (n < 2) local[1] = local[0];
}

/* The two ranks whose figures count. The one that reads messages sees the end, and decides. */
typedef struct judges {
    uint32_t reads, writes;
} judges;

static judges judges_of(const hki_tasks *tasks, const hki_call *c)
{
    const uint32_t *local = tasks->ways.local, other = local[local[0] == c->root];
    const bool from_root = hki_ops[c->op].in.on_root, to_root = hki_ops[c->op].out.on_root;
    if ((from_root || to_root) && hki_routes_local(tasks->routes, c->root))
        return to_root ? (judges){c->root, other} : (judges){other, c->root};
    return (judges){local[0], local[1]};
}

static const hki_bulletin *bulletin_of(const hki_tasks *tasks, const hki_call *c, uint32_t rank)
{
    hki_board *b = tasks->routes->local;
    return rank == c->rank ? tasks->routes->bulletin : b->ops->bulletin(b, rank);
}

/* Returns what was chosen for this operation and size, or UNKNOWN. */
static hki_way choice(const hki_tasks *tasks, const hki_call *c, uint32_t size)
{
    const hki_bulletin *its = bulletin_of(tasks, c, judges_of(tasks, c).reads);
    return its ? way_in(atomic_load(&its->activity.ways[row_of(c->op)]), size) : HKI_WAY_UNKNOWN;
}

/* Every rank says what it has found: whose word counts depends on the root of a call. */
static void publish(hki_tasks *tasks, const hki_call *c, uint32_t size, hki_way way)
{
    _Atomic uint32_t *all = &tasks->routes->bulletin->activity.ways[row_of(c->op)];
    if (way_in(atomic_load(all), size) == way) return;
    atomic_store(all, with_way(atomic_load(all), size, way));
    if (judges_of(tasks, c).reads != c->rank) return;
    static const char *const how[HKI_WAYS] = {"", "vector stores", "rep movsb",
                                              "non-temporal stores", "CMA"};
    HKI_LOG(INFO, TUNING, c->rank, "%s from %u KiB: copies by %s", hki_op_name(c->op),
            LEAST << 2 * size >> 10, how[way]);
}

/* ---- What the other side says of the same bout: its number, and BITS for each way. */
#define UNIT 256 /* nanoseconds */
#define BITS 14
#define MASK ((1U << BITS) - 1)
_Static_assert(HKI_COLLECTIVES *HKI_WAY_SIZES <= HKI_TRIED, "each has a place");

static uint64_t number_of(const hki_trial *t) { return t->bouts & UINT8_MAX; }

static void tell(const hki_tasks *tasks, const hki_trial *t)
{
    uint64_t word = number_of(t);
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        word = word << BITS | hki_min(t->ns[w] / UNIT, MASK);
    atomic_store(&tasks->routes->bulletin->tried[t - tasks->ways.trials], word);
}

static void hear(const hki_tasks *tasks, const hki_call *c, hki_trial *t)
{
    const judges j = judges_of(tasks, c);
    const hki_bulletin *its = bulletin_of(tasks, c, j.reads == c->rank ? j.writes : j.reads);
    uint64_t word = its ? atomic_load(&its->tried[t - tasks->ways.trials]) : 0;
    if (word >> (HKI_WAYS - 1) * BITS != number_of(t)) return;
    for (hki_way w = HKI_WAYS; --w; word >>= BITS)
        t->theirs[w] = (word & MASK) * UNIT;
}

/* Those that can be the fastest. What is reduced is best read from the ring, where it is in a
 * cache. */
static unsigned possible(const hki_tasks *tasks, hki_op op, uint32_t size)
{
    return hki_ways_possible(tasks->ways.mode == HKI_COPY_MEASURED && !hki_op_reduces(op) &&
                             ((size_t)LEAST << 2 * size >= HKI_CMA_BYTES || hki_op_own_counts(op)));
}

/* Of the side that every rank has, so that all try the same ways together; with own counts, what
 * this rank has. */
static size_t common_bytes(const hk_request *t, hki_op op)
{
    const bool own = hki_op_own_counts(op);
    if (!own && hki_ops[op].out.on_root) return t->in_bytes;
    if (!own && hki_ops[op].in.on_root) return t->out_bytes;
    return hki_max(t->in_bytes, t->out_bytes);
}

static void measure(hki_ways *ways, const hk_request *t, size_t bytes, hki_trial *trial,
                    hki_way way)
{
    ways->seq = t->seq;
    ways->began_ns = hki_now_ns();
    ways->bytes = bytes;
    ways->way = way;
    ways->trial = trial;
    ways->bout = trial->bout;
}

hki_way hki_ways_begin(hki_tasks *tasks, const hk_request *t)
{
    hki_ways *ways = &tasks->ways;
    const hki_call *c = &t->entry->program.plan->call;
    if (ways->local[0] == ways->local[1]) return HKI_WAY_RING;
    if (ways->mode == HKI_COPY_ONCE) return HKI_WAY_FETCHED;
    const size_t bytes = common_bytes(t, c->op);
    const bool by_size = !hki_op_own_counts(c->op); /* else no rank knows the others' */
    /* Between hosts short tasks may send first, and never ask. */
    if (by_size && bytes < (tasks->routes->remote ? HKI_AHEAD + 1 : LEAST)) return HKI_WAY_RING;
    const uint32_t size = by_size ? size_of(bytes) : 0;
    hki_trial *trial = &ways->trials[row_of(c->op) * HKI_WAY_SIZES + size];
    /* Nearly all calls have nothing to find out. */
    if (HKI_LIKELY(hki_trial_rests(trial))) {
        trial->calls++;
        return (hki_way)trial->taken;
    }
    const unsigned can = possible(tasks, c->op, size);
    if (!trial->calls) {
        /* Ranks should have the same schedule, so only this communicator's bouts count. */
        hki_trial_begin(trial, by_size ? (size_t)LEAST << 2 * size : LONG_BYTES / 2,
                        by_size && ways->has_timed);
        trial->is_exchange = !hki_ops[c->op].in.on_root && !hki_ops[c->op].out.on_root &&
                             c->op != HKI_SCAN && c->op != HKI_EXSCAN;
    }
    if (by_size && trial->calls > trial->bout) hear(tasks, c, trial);
    const uint32_t bouts = trial->bouts;
    const hki_way tried = hki_trial_next(trial, can);
    if (trial->bouts != bouts) publish(tasks, c, size, (hki_way)trial->best);
    ways->has_timed |= by_size && trial->bouts;
    if (!tried) {
        hki_way way = choice(tasks, c, size);
        uint32_t *known = &tasks->engine->copy_ways[row_of(c->op)];
        if (way && by_size) *known = with_way(*known, size, way);
        if (!way) way = trial->best ? trial->best : hki_ways_guess(tasks, c->op, bytes, can);
        trial->taken = can >> way & 1 ? way : HKI_WAY_RING;
        return (hki_way)trial->taken;
    }
    if (!ways->seq) measure(ways, t, bytes, trial, tried);
    return tried;
}

void hki_ways_end(hki_tasks *tasks, const hk_request *t)
{
    hki_ways *ways = &tasks->ways;
    if (t->kind != HKI_TASK_COLLECTIVE || t->seq != ways->seq) return;
    ways->seq = 0;
    if (ways->bout != ways->trial->bout) return; /* it came to an end before the call did */
    hki_trial_end(ways->trial, ways->way, ((hki_now_ns() - ways->began_ns) << 20) / ways->bytes);
    tell(tasks, ways->trial);
}
