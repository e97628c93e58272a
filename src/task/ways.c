/* SPDX-License-Identifier: Apache-2.0 */
#include "task/ways.h"

#include "diag/log.h"
#include "os/os.h"
#include "task/task.h"

#include <string.h>

#define LEAST 4096 /* bytes of a call that is worth a trial */
/* Calls of each way in a bout. They take two channels in turn: on one alone, the ring would be
 * smaller, and slower, than it is. */
#define CALLS 2
/* Calls from way to way: between its trials the best way serves, so that a few calls in a row are
 * not all slow. Bouts among the first calls are dense, as nothing better is known yet. */
#define SPREAD 6
#define FIRST 4               /* calls before the first bout: they find cold memory */
#define FIRST_OF_NEXT_SIZE 32 /* the same where the choice of a smaller size serves meanwhile */
#define FIRST_TURN (2 << 20)  /* the same in bytes: nobody has read the lines of a new ring */
#define ASKED 16              /* calls after which the choice is looked up again */
#define APART 256             /* calls from bout to bout in the end */

/* ---- A trial */

static hki_way best_of(const hki_trial *t) { return t->best ? t->best : HKI_WAY_RING; }

/* A way is left for one that was clearly faster in two bouts in a row: what else happens on the
 * machine hits one call, and not another. */
static void conclude(hki_trial *t)
{
    const hki_way best = best_of(t);
    hki_way fastest = best;
    uint64_t ns[HKI_WAYS];
    bool both = true; /* else it would be unfair to some ways */
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        both = both && !t->ns[w] == !t->theirs[w];
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        ns[w] = both ? hki_max(t->ns[w], t->theirs[w]) : t->ns[w];
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        if (ns[w] && ns[w] < ns[fastest] && ns[w] < ns[best] / 8 * 7) fastest = w;
    if (t->rival) t->best = fastest == t->rival ? fastest : best;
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
    const uint32_t spread = t->bout < FIRST_OF_NEXT_SIZE ? CALLS : SPREAD;
    uint32_t turn = (n - t->bout) / spread;
    const bool tries = (n - t->bout) % spread < CALLS;
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        if (ways >> w & 1 && turn-- == 0)
            return tries && in_question(t, w) ? w : HKI_WAY_UNKNOWN;
    conclude(t);
    t->bout = t->ended = n;
    if (!t->best) return HKI_WAY_RING; /* the second bout follows the first one */
    t->bout += hki_min(2 * n, APART);
    return HKI_WAY_UNKNOWN;
}

/* All end a bout with the same call. So what was found is there by the next one. */
bool hki_trial_rests(const hki_trial *t)
{
    return (t->calls - t->ended) % ASKED != 1 && t->calls < t->bout;
}

void hki_trial_end(hki_trial *t, hki_way way, uint64_t ns)
{
    if (!t->ns[way] || ns < t->ns[way]) t->ns[way] = ns;
}

/* ---- The choice: one rank's, of those of this host. All know it by its board: two bits of its
 * operation's entry for each size. */

static uint32_t size_of(size_t bytes)
{
    const uint32_t s = (uint32_t)(__builtin_clzll(LEAST) - __builtin_clzll(bytes)) / 2;
    return hki_min(s, HKI_WAY_SIZES - 1);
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

/* What was chosen for this call: for its size, or else for the next smaller one. */
static hki_way choice(const hki_tasks *tasks, const hki_call *c, uint32_t size)
{
    const hki_bulletin *its = bulletin_of(tasks, c, judges_of(tasks, c).reads);
    const uint32_t all = its ? atomic_load_explicit(&its->activity.ways[c->op],
                                                    memory_order_relaxed)
                             : 0;
    for (uint32_t s = size + 1; s--;)
        if (all >> 2 * s & 3) return (hki_way)(all >> 2 * s & 3);
    return HKI_WAY_RING;
}

/* Every rank says what it has found: whose word counts depends on the root of a call. */
static void publish(hki_tasks *tasks, const hki_call *c, uint32_t size, hki_way way)
{
    _Atomic uint16_t *all = &tasks->routes->bulletin->activity.ways[c->op];
    atomic_store(all, (uint16_t)((atomic_load(all) & ~(3 << 2 * size)) | way << 2 * size));
    if (judges_of(tasks, c).reads != c->rank) return;
    static const char *const how[HKI_WAYS] = {"", "by the ring", "by the ring, past the caches",
                                              "fetched"};
    HKI_LOG(INFO, TUNING, c->rank, "%s from %u KiB: payload travels %s", hki_op_name(c->op),
            LEAST << 2 * size >> 10, how[way]);
}

/* ---- What the other side says of the same bout: its number, and 16 bits for each way. */
#define UNIT 64 /* nanoseconds */
_Static_assert(HKI_COLLECTIVES *HKI_WAY_SIZES <= HKI_TRIED, "each has a place");

static uint64_t number_of(const hki_trial *t) { return t->bout & UINT16_MAX; }

static void tell(const hki_tasks *tasks, const hki_trial *t)
{
    uint64_t word = number_of(t);
    for (hki_way w = HKI_WAY_RING; w < HKI_WAYS; w++)
        word = word << 16 | hki_min(t->ns[w] / UNIT, UINT16_MAX);
    atomic_store(&tasks->routes->bulletin->tried[t - tasks->ways.trials], word);
}

static void hear(const hki_tasks *tasks, const hki_call *c, hki_trial *t)
{
    const judges j = judges_of(tasks, c);
    const hki_bulletin *its = bulletin_of(tasks, c, j.reads == c->rank ? j.writes : j.reads);
    uint64_t word = its ? atomic_load(&its->tried[t - tasks->ways.trials]) : 0;
    if (word >> 48 != number_of(t)) return;
    for (hki_way w = HKI_WAYS; --w; word >>= 16)
        t->theirs[w] = (word & UINT16_MAX) * UNIT;
}

/* Those that can be the fastest. What is reduced is best read from the ring, where it is in a
 * cache. */
static unsigned possible(const hki_tasks *tasks, hki_op op, uint32_t size)
{
    const bool fetches = tasks->ways.mode == HKI_COPY_MEASURED && !hki_op_reduces(op) &&
                         ((size_t)LEAST << 2 * size >= hki_copy_profile_in_use()->cma_bytes ||
                          hki_op_own_counts(op));
    return 1u << HKI_WAY_RING | hki_copy_streams() << HKI_WAY_STREAMED | fetches << HKI_WAY_FETCHED;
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
    /* The status block has no room for rows of send, receive and group. */
    const size_t row = c->op - (c->op > HKI_GROUP ? HKI_OPS - HKI_COLLECTIVES : 0);
    hki_trial *trial = &ways->trials[row * HKI_WAY_SIZES + size];
    /* Nearly all calls have nothing to find out. */
    if (HKI_LIKELY(hki_trial_rests(trial))) {
        trial->calls++;
        return (hki_way)trial->taken;
    }
    if (!trial->calls)
        trial->bout = hki_max(size && trial[-1].calls ? FIRST_OF_NEXT_SIZE : FIRST,
                              by_size ? FIRST_TURN / bytes : 0);
    if (by_size && trial->calls > trial->bout) hear(tasks, c, trial);
    const unsigned can = possible(tasks, c->op, size), before = trial->best;
    const hki_way tried = hki_trial_next(trial, can);
    if (trial->best != before) publish(tasks, c, size, (hki_way)trial->best);
    if (!tried) {
        const hki_way best = choice(tasks, c, size);
        trial->taken = can >> best & 1 ? best : HKI_WAY_RING;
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
