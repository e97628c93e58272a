/* SPDX-License-Identifier: Apache-2.0
 *
 * Histories: ranks make collective calls, sends and receives in random mixtures, and things go
 * wrong. Everything in a history follows from its seed: the calls, the delays, who is slow, who
 * dies and whose calls differ. It must end as the rules say: every call of a living rank ends, in
 * time; a call that says HK_OK has the right elements; all ranks blame the one that is to blame, in
 * the same words; and nobody touches the memory of a call that is over.
 *
 *     HOCKET_TEST_SEED=N build/tests/world_test NAME
 *
 * runs one history of the test NAME and prints its transcript. */
#include "sim/world.h"

#include "plan/reduction.h"
#include "collectives.h"
#include "test.h"

enum { SEEDS = INSTRUMENTED ? 200 : 1000 };
enum { STEPS = 24, ARENA = 1 << 22, TRANSCRIPT_BYTES = 1 << 19, ELEM = 4 };
enum { LEFT_ALONE = 0x5a5a5a5a }; /* what a caller writes to memory that is its own again */

/* ---- Memory of the callers */

/* Elements that one or several calls use. */
typedef struct caller_memory {
    int32_t *at;
    size_t count;
    uint32_t users;
} caller_memory;

static int32_t arena[ARENA];
static size_t arena_used;
static caller_memory memories[2 * STEPS * HKI_WORLD_RANKS];
static size_t memories_used;

static int32_t *elements(size_t n)
{
    int32_t *at = arena + arena_used;
    arena_used += hki_round_up(n, HKI_LINE / ELEM);
    assert_true(arena_used <= ARENA);
    return at;
}

static caller_memory *new_memory(size_t n)
{
    caller_memory *m = &memories[memories_used++];
    assert_true(memories_used <= HKI_COUNT(memories));
    *m = (caller_memory){elements(n), n, 0};
    return m;
}

/* The last call that used it is over: its caller does something else with it. */
static void let_go(caller_memory *m)
{
    if (!m || --m->users) return;
    for (size_t i = 0; i < m->count; i++)
        m->at[i] = LEFT_ALONE;
}

static bool left_alone(const caller_memory *m)
{
    for (size_t i = 0; i < m->count && !m->users; i++)
        if (m->at[i] != LEFT_ALONE) return false;
    return true;
}

/* ---- Steps: what all ranks are to do, in this order */

/* What one rank does in a step. */
typedef struct world_part {
    bool takes_part;
    hki_call call; /* of a collective */
    const hki_algo *algo;
    size_t in_counts[HKI_WORLD_RANKS], out_counts[HKI_WORLD_RANKS];
    hki_signature message;
    caller_memory *in_memory, *out_memory;
    int32_t *in, *out;
    int32_t *given, *want; /* what is in them before the call, and after it */
    size_t in_count, out_count, given_count;
    const hki_world_call *made;
} world_part;

typedef struct world_step {
    bool is_message; /* from `root` to `to` */
    uint32_t to;
    hki_call call;
    const hki_algo *algo;
    uint32_t salt;
    bool in_place;
    const struct world_step *before; /* whose output each rank reads; NULL: none */
    world_part part[HKI_WORLD_RANKS];
} world_step;

/* What goes wrong in a history. */
typedef enum trouble {
    NOTHING,
    SHORTAGE,    /* of memory, again and again: calls are repeated until there is some */
    DEATH,       /* of the culprit, at any time */
    OTHER_CALL,  /* the culprit's differs from the others' */
    MISSED_CALL, /* the culprit leaves out a collective one */
    SILENCE,     /* the culprit calls nothing any more */
    PAUSE,       /* the culprit's process is stopped for a moment */
    STOP,        /* for longer, or for good */
    CUT,         /* the network between some hosts and the others is */
    DEPARTURE,   /* the culprit destroys its communicator */
    ABORT        /* the culprit's */
} trouble;

/* How long such a history may take, and what may be reported. */
static const struct {
    uint64_t limit_us;
    hk_status reports[3];
} rules[] = {
    [NOTHING] = {1000000, {0}},
    [SHORTAGE] = {5000000, {0}},
    [DEATH] = {1000000, {HK_PEER_LOST}},
    [OTHER_CALL] = {2000000, {HK_MISMATCH}},
    [MISSED_CALL] = {12000000, {HK_MISMATCH, HK_PEER_LEFT, HK_TIMEOUT}},
    [SILENCE] = {12000000, {HK_TIMEOUT}},
    [PAUSE] = {1000000, {0}},
    [STOP] = {9000000, {HK_PEER_LOST, HK_TIMEOUT}},
    [CUT] = {4000000, {HK_PEER_LOST, HK_TIMEOUT}},
    [DEPARTURE] = {1000000, {HK_PEER_LEFT}},
    [ABORT] = {1000000, {HK_ABORTED}},
};

static struct {
    uint64_t seed;
    hki_prng chance;
    uint32_t ranks, steps;
    uint64_t island; /* CUT: the ranks on one side */
    trouble trouble;
    uint32_t culprit, at_step; /* who makes trouble, from which step on */
    world_step step[STEPS];
    /* By rank: */
    uint32_t next[HKI_WORLD_RANKS];                 /* the step that it is to do */
    const hki_world_call *awaited[HKI_WORLD_RANKS]; /* the call that it waits for */
    uint64_t stalled_until[HKI_WORLD_RANKS];
    uint32_t idle;       /* how often time has passed while all waited */
    world_part *calling; /* whose call is being made */
    const char *wrong;   /* the first thing that was */
    char text[200];
} h;
static hki_world world;

static uint32_t below(uint64_t n) { return (uint32_t)hki_prng_below(&h.chance, n); }

static bool calls_differ(void) { return h.trouble == OTHER_CALL || h.trouble == MISSED_CALL; }
/* Is it this rank's turn to make trouble? */
static bool is_time_for(trouble t, uint32_t rank, uint32_t step)
{
    return h.trouble == t && rank == h.culprit && step == h.at_step;
}

static void complain(uint32_t rank, uint64_t step, const char *what)
{
    if (h.wrong) return;
    snprintf(h.text, sizeof h.text, "rank %u, step %llu: %s", rank, (unsigned long long)step, what);
    h.wrong = h.text;
}

/* ---- What each rank gives and gets: shares no code with the algorithms */

/* Elements that rank a has for rank b, if it counts them. */
static size_t counted(const world_step *s, uint32_t a, uint32_t b)
{
    return (a * 5 + b * 3 + s->salt) % 4 * s->call.count;
}

static size_t block_length(const world_step *s, uint32_t rank, uint32_t block, bool out)
{
    if (!hki_op_has_counts(s->call.op)) return s->call.count;
    if (s->call.op != HKI_ALL_TO_ALL_V) return counted(s, block, 0);
    return out ? counted(s, block, rank) : counted(s, rank, block);
}

/* Element i of that block of a rank's input. */
static int32_t given(const world_step *s, uint32_t rank, uint32_t block, size_t i)
{
    const int32_t *at = s->part[rank].given;
    for (uint32_t b = 0; b < block; b++)
        at += block_length(s, rank, b, false);
    return at[i];
}

/* Element i of that block of a rank's output. */
static int32_t wanted(const world_step *s, uint32_t rank, uint32_t block, size_t i)
{
    const block_sources from = sources_of(&s->call, rank, block);
    int32_t v = given(s, from.first, from.block, i);
    for (uint32_t r = from.first + 1; r < from.end; r++) {
        const int32_t w = given(s, r, from.block, i);
        v = s->call.redop == HK_SUM                ? (int32_t)((uint32_t)v + (uint32_t)w)
            : (v < w) == (s->call.redop == HK_MAX) ? w
                                                   : v;
    }
    return v;
}

static void fill_wanted(world_step *s, uint32_t rank)
{
    world_part *p = &s->part[rank];
    const hki_extent out = hki_ops[s->call.op].out.is;
    size_t n = 0;
    p->want = elements(p->out_count);
    const uint32_t first = out == HKI_BLOCK ? rank : 0,
                   last = out == HKI_BLOCKS ? h.ranks - 1 : first;
    for (uint32_t b = first; b <= last && n < p->out_count; b++)
        for (size_t i = 0; i < block_length(s, rank, b, true); i++)
            p->want[n++] = wanted(s, rank, b, i);
    assert_int_equal(n, p->out_count);
}

/* ---- Making up steps */

/* Where a call's buffers are: each alone, one in the other, or `in` where an earlier call writes.
 */
static void place(world_part *p, const world_part *before, bool in_place)
{
    caller_memory *in = NULL, *out = NULL;
    p->in = p->out = NULL;
    if (p->out_count || in_place) out = new_memory(hki_max(p->out_count, p->in_count));
    if (in_place) {
        const size_t own = hki_own_offset(&p->call) / ELEM;
        p->in = out->at + (p->in_count < p->out_count ? own : 0);
        p->out = out->at + (p->in_count > p->out_count ? own : 0);
    } else {
        if (p->in_count) in = before ? before->out_memory : new_memory(p->in_count);
        if (in) p->in = before ? before->out : in->at;
        if (out) p->out = out->at;
    }
    p->in_memory = in;
    p->out_memory = out;
    if (in) in->users++;
    if (out) out->users++;
    for (size_t i = 0; i < hki_min(p->in_count, p->given_count) && !before; i++)
        p->in[i] = p->given[i];
}

/* What a rank gives: something new, or what it got. */
static void make_given(world_part *p, const world_part *before)
{
    p->given = before ? before->want : elements(p->in_count);
    p->given_count = p->in_count;
    const uint32_t first = below(1000), step = below(1000);
    for (size_t i = 0; i < p->in_count && !before; i++)
        p->given[i] = (int32_t)((first + i * step) % 1000);
}

static bool reads_earlier(const world_step *s, uint32_t rank)
{
    return s->before && s->part[rank].in_count &&
           s->part[rank].in_count == s->before->part[rank].out_count;
}

static void make_collective(world_step *s, uint32_t number)
{
    static const size_t counts[] = {1, 3, 17, 40, 700};
    const hk_redop redops[] = {HK_SUM, HK_MAX, HK_MIN};
    hki_call *c = &s->call;
    *c = (hki_call){.op = hki_collectives[below(HKI_COLLECTIVES)],
                    .ranks = h.ranks,
                    .dtype = HK_I32};
    c->layout = world.layout;
    c->slots = world.rank[0].routes.shape.slots;
    c->count = hki_op_moves(c->op) ? counts[below(HKI_COUNT(counts))] : 0;
    if (hki_op_rooted(c->op)) c->root = below(h.ranks);
    if (hki_op_reduces(c->op)) c->redop = redops[below(HKI_COUNT(redops))];
    assert_true(!hki_op_reduces(c->op) || hki_redop_resolve(c->redop, h.ranks, &c->red));
    s->salt = below(4);
    s->in_place = hki_op_in_place(c->op) && !hki_op_has_counts(c->op) && below(4) == 0;
    if (number && !s->in_place && !calls_differ() && below(3) == 0) s->before = &h.step[number - 1];
}

/* What only this rank's call has. */
static void complete_call(const world_step *s, uint32_t rank, world_part *p)
{
    hki_call *c = &p->call;
    *c = s->call;
    c->rank = rank;
    c->in_place = s->in_place && hki_has_in(c) && hki_has_out(c);
    for (uint32_t b = 0; b < h.ranks; b++) {
        p->in_counts[b] = block_length(s, rank, b, false);
        p->out_counts[b] = block_length(s, rank, b, true);
    }
    if (hki_ops[c->op].in.counted && hki_has_in(c)) c->in_counts = p->in_counts;
    if (hki_ops[c->op].out.counted && hki_has_out(c)) c->out_counts = p->out_counts;
    const size_t own = hki_op_rooted(c->op) ? block_length(s, rank, rank, true) : 0;
    if (hki_op_has_counts(c->op)) c->count = own;
    p->in_count = hki_in_bytes(c) / ELEM;
    p->out_count = hki_out_bytes(c) / ELEM;
}

/* Any algorithm that can do the call, or NULL: the tuner shall choose. */
static const hki_algo *algorithm_for(const hki_call *c)
{
    const hki_algo *one = NULL;
    uint32_t n = 0;
    for (const hki_algo *const *a = hki_algos; *a; a++)
        if ((*a)->ops & HKI_OP_BIT(c->op) && !hki_algo_objection(*a, c) && below(++n) == 0)
            one = *a;
    return below(4) ? one : NULL;
}

/* The culprit's call is another one. */
static void differ(world_part *p)
{
    hki_call *c = &p->call;
    if (p->message.op) {
        p->message.dtype = HK_F32;
        return;
    }
    const hki_algo *other = algorithm_for(c);
    if (other && p->algo && other != p->algo) {
        p->algo = other;
        return;
    }
    const bool has_count = hki_op_moves(c->op) && !hki_op_has_counts(c->op);
    const uint32_t field = below(5);
    p->algo = NULL;
    c->in_place = false;
    if (field == 0 && has_count)
        c->count++;
    else if (field == 1 && hki_op_moves(c->op))
        c->dtype = HK_F32;
    else if (field == 2 && hki_op_rooted(c->op) && !hki_op_has_counts(c->op))
        c->root = (c->root + 1) % h.ranks;
    else if (field == 3 && hki_op_reduces(c->op))
        c->redop = c->redop == HK_SUM ? HK_MAX : HK_SUM;
    else
        c->op = c->op == HKI_BARRIER ? HKI_ALL_GATHER : HKI_BARRIER;
    c->count = c->op == HKI_BARRIER ? 0 : hki_max(c->count, !hki_op_has_counts(c->op));
    if (hki_op_reduces(c->op)) hki_redop_resolve(c->redop, h.ranks, &c->red);
    p->in_count = hki_in_bytes(c) / ELEM;
    p->out_count = hki_out_bytes(c) / ELEM;
}

static void make_message(world_step *s, uint32_t number)
{
    /* With the announcement, eager in pieces, rendezvous, and long enough to be stored in place. */
    static const size_t counts[] = {1, 6, 30, 700, 1100, 4200};
    s->is_message = true;
    s->call = (hki_call){.root = below(h.ranks), .count = counts[below(HKI_COUNT(counts))]};
    s->to = (s->call.root + 1 + below(h.ranks - 1)) % h.ranks;
    if (calls_differ() && number == h.at_step) h.culprit = below(2) ? s->to : s->call.root;
    if (number && !calls_differ() && below(3) == 0) s->before = &h.step[number - 1];
    for (uint32_t r = 0; r < h.ranks; r++) {
        world_part *p = &s->part[r];
        const bool sends = r == s->call.root;
        p->takes_part = sends || r == s->to;
        if (!p->takes_part) continue;
        p->message = (hki_signature){.op = sends ? HKI_SEND : HKI_RECV,
                                     .dtype = HK_I32,
                                     .root = (int32_t)(sends ? s->to : s->call.root),
                                     .tag = (int32_t)number % 3,
                                     .count = s->call.count};
        p->in_count = sends ? s->call.count : 0;
        p->out_count = sends ? 0 : s->call.count;
    }
}

static void make_step(uint32_t number)
{
    world_step *s = &h.step[number];
    *s = (world_step){0};
    const bool is_message = below(3) == 0 && !is_time_for(MISSED_CALL, h.culprit, number);
    if (is_message)
        make_message(s, number);
    else
        make_collective(s, number);
    s->algo = is_message ? NULL : algorithm_for(&s->call);
    for (uint32_t r = 0; r < h.ranks; r++) {
        world_part *p = &s->part[r];
        if (!is_message) complete_call(s, r, p);
        make_given(p, reads_earlier(s, r) ? &s->before->part[r] : NULL);
    }
    for (uint32_t r = 0; r < h.ranks; r++) {
        world_part *p = &s->part[r];
        if (is_message && p->out_count)
            p->want = s->part[s->call.root].given;
        else if (!is_message)
            fill_wanted(s, r);
        const world_part *before = reads_earlier(s, r) ? &s->before->part[r] : NULL;
        const bool differs = is_time_for(OTHER_CALL, r, number);
        if (differs) differ(p);
        place(p, before, p->call.in_place);
        for (size_t i = 0; differs && i < p->in_count; i++)
            p->in[i] += 1000; /* so it shows if anybody takes it */
    }
}

/* ---- Playing them */

/* A call is over: are its results right, and its inputs as they were? */
static void check_result(const hki_world_call *c, const world_part *p, uint64_t step)
{
    /* A rank that misses a call may make the same one next: nobody can know. */
    const bool is_odd = calls_differ() && step >= h.at_step &&
                        (c->rank == h.culprit || h.trouble == MISSED_CALL);
    if (c->status || is_odd) return;
    for (size_t i = 0; i < p->out_count; i++)
        if (p->out[i] != p->want[i]) complain(c->rank, step, "HK_OK with a wrong element");
    for (size_t i = 0; i < p->in_count && !p->call.in_place; i++)
        if (p->in[i] != p->given[i]) complain(c->rank, step, "the input was changed");
}

static void over(const hki_world_call *c)
{
    world_part *p = h.calling;
    uint32_t step = h.next[c->rank] - 1;
    for (uint32_t i = 0; i < h.steps; i++)
        if (h.step[i].part[c->rank].made == c) p = &h.step[step = i].part[c->rank];
    check_result(c, p, step);
    let_go(p->in_memory);
    let_go(p->out_memory);
}

static bool may_call(uint32_t rank)
{
    const hki_world_call *awaited = h.awaited[rank];
    return h.next[rank] < h.steps && !hki_sim_killed(world.sim, rank) &&
           hki_sim_now(world.sim) >= h.stalled_until[rank] && (!awaited || awaited->over) &&
           !is_time_for(SILENCE, rank, h.next[rank]);
}

/* NULL without memory. */
static const hki_world_call *try_to_call(const world_step *s, const world_part *p, uint32_t rank,
                                         bool blocks)
{
    if (s->is_message) return hki_world_issue(&world, rank, p->message, p->in, p->out);
    return hki_world_collect(&world, &p->call, p->algo, blocks, p->in, p->out);
}

static void make_call(uint32_t rank)
{
    const uint32_t step = h.next[rank]++;
    const world_step *s = &h.step[step];
    world_part *p = h.calling = &h.step[step].part[rank];
    const bool blocks = below(2);
    if (is_time_for(ABORT, rank, step)) hki_world_abort(&world, rank);
    if (is_time_for(DEPARTURE, rank, step)) {
        h.next[rank] = h.steps;
        return;
    }
    if ((s->is_message && !p->takes_part) || is_time_for(MISSED_CALL, rank, step)) return;
    if (h.trouble == SHORTAGE && below(2)) hki_alloc_fail_at(1 + below(20));
    while (!(p->made = try_to_call(s, p, rank, blocks)))
        assert_int_equal(h.trouble, SHORTAGE);
    h.awaited[rank] = blocks ? p->made : NULL;
}

static void open_history(uint64_t seed, trouble t, size_t transcript_bytes)
{
    uint32_t host[HKI_WORLD_RANKS];
    memset(&h, 0, sizeof h);
    h.seed = seed;
    h.trouble = t;
    h.chance.state = hki_mix(seed, t);
    h.ranks = 2 + below(HKI_WORLD_RANKS - 1);
    const uint32_t hosts = t == CUT ? 2 + below(h.ranks - 1) : below(2) ? 1 : 1 + below(h.ranks);
    h.steps = 1 + below(STEPS);
    h.culprit = below(h.ranks);
    h.at_step = below(h.steps);
    arena_used = memories_used = 0;
    /* Who hesitates may say that it waits for the wrong rank. */
    const bool hesitates = t != SILENCE && t != DEPARTURE;
    const hki_sim_params params = {.ranks = h.ranks,
                                   .slots = 2 + below(14),
                                   .slot_bytes = 512 + HKI_LINE * below(16),
                                   .seed = seed,
                                   .delay_us = below(10),
                                   .jitter_us = below(100),
                                   .hesitate = hesitates ? 2 * below(4) : 0,
                                   .lends = hosts == 1 && below(2),
                                   .transcript_bytes = transcript_bytes};
    assert_true(hki_world_open(&world, &params));
    for (uint32_t r = 0; r < h.ranks; r++)
        host[r] = r < hosts ? r : below(hosts);
    assert_true(hki_world_spread(&world, host));
    static const size_t eager_limits[] = {0, 0, 128, 8192};
    hki_world_set_eager_limit(&world, eager_limits[below(HKI_COUNT(eager_limits))]);
    world.over = over;
    world.timed = true;
    for (uint32_t r = 0; r < h.ranks; r++) {
        world.rank[r].engine.shares_memory = params.lends;
        world.rank[r].tasks.cache_bytes = below(2) ? below(5000) : SIZE_MAX;
        world.rank[r].tasks.executor = below(4) ? HKI_AUTO : HKI_EVENT;
    }
    for (uint32_t i = 0; i < h.steps; i++)
        make_step(i);
}

static bool all_wait(void)
{
    for (uint32_t r = 0; r < h.ranks; r++)
        if (may_call(r)) return false;
    return true;
}

/* A rank's process stands still. */
static void stop(uint32_t rank, uint64_t from_us, uint64_t to_us)
{
    h.stalled_until[rank] = to_us;
    hki_sim_stall(world.sim, rank, from_us, to_us);
}

/* Some rank does what comes next in its program, or time passes: more and more of it as long as all
 * ranks wait. */
static void go_on(void)
{
    const uint32_t rank = below(h.ranks);
    const uint64_t now = hki_sim_now(world.sim);
    if (below(50) == 0 && now >= h.stalled_until[rank]) stop(rank, now, now + below(5000));
    if (!may_call(rank)) {
        h.idle = all_wait() ? h.idle + 1 : 0;
        hki_world_run(&world, 1 + below(50 + h.idle * h.idle));
        return;
    }
    make_call(rank);
    if (h.next[rank] == h.steps) hki_world_leave(&world, rank);
}

/* ---- The rules */

/* Has it left, as far as it ever will? */
static bool has_ended(uint32_t rank)
{
    const hki_world_rank *k = &world.rank[rank];
    if (hki_sim_killed(world.sim, rank)) return true;
    if (is_time_for(SILENCE, rank, h.next[rank])) return !k->tasks.unfinished;
    if (h.stalled_until[rank] == HKI_SIM_NEVER) return true;
    return h.next[rank] == h.steps && !k->leaving;
}

static bool all_have_ended(void)
{
    for (uint32_t r = 0; r < h.ranks; r++)
        if (!has_ended(r)) return false;
    return true;
}

static bool is_on_island(uint32_t rank) { return h.island >> rank & 1; }

/* May the rank have reported that? */
static bool is_right(uint32_t rank, const hki_failure_report *n)
{
    hki_failure_detail d;
    memcpy(&d, n->body, sizeof d);
    /* Of calls that differ both are named. If as many ranks are known to have made one as the
     * other, or if it is their counts that differ, either may be the culprit's. */
    hki_rank_set mine, theirs;
    hki_failure_get_set(&d, HKI_SET_MINE, &mine);
    hki_failure_get_set(&d, HKI_SET_THEIRS, &theirs);
    const bool tie = n->status == HK_MISMATCH && (!d.their_seq || mine.count == theirs.count);
    /* A rank that waits elsewhere than the others makes a circle: none in it is right. */
    const bool circle = h.trouble == MISSED_CALL && n->status == HK_TIMEOUT;
    /* Each side of a cut misses a rank of the other side. */
    const bool blames_right = h.trouble == CUT ? is_on_island(n->culprit) != is_on_island(rank)
                                               : n->culprit == h.culprit ||
                                                     (tie && d.reporter == h.culprit) || circle;
    if (!blames_right) return false;
    for (unsigned i = 0; i < HKI_COUNT(rules->reports); i++)
        if (n->status == (int32_t)rules[h.trouble].reports[i]) return true;
    return false;
}

/* In the same words, but of a death each rank may say in which call it misses the dead one. */
static bool same_cause(const hki_failure_report *a, const hki_failure_report *b)
{
    return a->status == b->status && a->culprit == b->culprit &&
           (a->status == HK_PEER_LOST || !memcmp(a->body, b->body, sizeof a->body));
}

static void check_reports(void)
{
    const hki_failure_report *of_side[2] = {NULL, NULL};
    for (uint32_t r = 0; r < h.ranks; r++) {
        const hki_world_rank *k = &world.rank[r];
        const hki_failure_report *n = &k->failure.report, **first = &of_side[is_on_island(r)];
        if (!hki_is_broken(&k->tasks) || hki_sim_killed(world.sim, r)) continue;
        if (!is_right(r, n))
            complain(r, h.next[r], "blames the wrong rank, or for the wrong reason");
        if (*first && !same_cause(*first, n)) complain(r, h.next[r], "reports another cause");
        if (!*first) *first = n;
    }
    if (!of_side[0] && h.trouble == OTHER_CALL)
        complain(h.culprit, h.at_step, "nobody noticed its call");
}

static void check_history(void)
{
    for (uint32_t r = 0; r < h.ranks; r++) {
        if (hki_sim_killed(world.sim, r) || h.stalled_until[r] == HKI_SIM_NEVER) continue;
        for (uint32_t i = 0; i < h.steps; i++)
            if (h.step[i].part[r].made && !h.step[i].part[r].made->over)
                complain(r, i, "a call does not end");
        if (!has_ended(r)) complain(r, h.next[r], "cannot leave");
    }
    check_reports();
    for (size_t i = 0; i < memories_used; i++)
        if (!left_alone(&memories[i])) complain(0, i, "memory was used after its call was over");
}

/* Between the hosts up to some one and those behind it. */
static void cut_network(void)
{
    const uint32_t first = 1 + below(world.layout->hosts - 1);
    for (uint32_t r = 0; r < h.ranks; r++)
        if (world.layout->host[r] < first) h.island |= UINT64_C(1) << r;
    hki_world_cut(&world, h.island);
}

static void play(uint64_t seed, trouble t, size_t transcript_bytes)
{
    open_history(seed, t, transcript_bytes);
    const uint64_t at_us = below(3000);
    if (t == NOTHING) world.check_us = HKI_SIM_NEVER / 4; /* messages alone must do */
    if (t == DEATH && below(2))
        hki_sim_kill(world.sim, h.culprit, at_us);
    else if (t == DEATH)
        hki_sim_kill_after(world.sim, h.culprit, below(100));
    const bool defaults = seed % 2 && (t == DEATH || t == PAUSE); /* no heartbeat timeout */
    for (uint32_t r = 0; defaults && r < h.ranks; r++)
        world.rank[r].failure.silence_us = 0;
    const uint64_t longer_us = defaults && t == PAUSE ? 3500000 : 0;
    if (t == PAUSE) stop(h.culprit, at_us, at_us + longer_us + below(400000));
    if (t == STOP) stop(h.culprit, at_us, below(2) ? HKI_SIM_NEVER : 4000000 + below(4000000));
    while (!all_have_ended() && hki_sim_now(world.sim) < rules[t].limit_us + longer_us) {
        if (t == CUT && !h.island && hki_sim_now(world.sim) >= at_us) cut_network();
        go_on();
    }
    hki_alloc_fail_at(0);
    check_history();
}

/* HOCKET_TEST_SEED=N repeats the history of one seed. */
static void check_seeds(trouble t)
{
    const char *only = getenv("HOCKET_TEST_SEED");
    const sample_range range = sample_of((unsigned)rounds(SEEDS), (unsigned)rounds(SEEDS / 8));
    const uint64_t first = only ? strtoull(only, NULL, 10) : range.first;
    const unsigned seeds = only ? 1 : (unsigned)(range.end - range.first);
    unsigned wrong = 0;
    for (uint64_t seed = first; seed < first + seeds; seed++) {
        play(seed, t, only ? TRANSCRIPT_BYTES : 0);
        if (only)
            printf("%s%u ranks; if there is trouble, then with rank %u, from its step %u on\n",
                   world.transcript, h.ranks, h.culprit, h.at_step);
        hki_world_close(&world);
        if (h.wrong && wrong++ < 5)
            print_error("HOCKET_TEST_SEED=%llu: %s\n", (unsigned long long)seed, h.wrong);
    }
    if (wrong) fail_msg("%u of %u seeds; HOCKET_TEST_SEED=N repeats one", wrong, seeds);
}

static void messages_alone_end_all_calls(void **state) { check_seeds(NOTHING); }
static void a_shortage_of_memory_passes(void **state) { check_seeds(SHORTAGE); }
static void a_death_is_reported(void **state) { check_seeds(DEATH); }
static void a_call_that_differs_is_reported(void **state) { check_seeds(OTHER_CALL); }
static void a_missed_call_is_reported(void **state) { check_seeds(MISSED_CALL); }
static void a_silent_rank_is_reported(void **state) { check_seeds(SILENCE); }
static void a_pause_does_no_harm(void **state) { check_seeds(PAUSE); }
static void a_stopped_rank_is_reported(void **state) { check_seeds(STOP); }
static void a_cut_network_is_reported(void **state) { check_seeds(CUT); }
static void an_early_departure_is_reported(void **state) { check_seeds(DEPARTURE); }
static void an_abort_is_reported(void **state) { check_seeds(ABORT); }

static void a_seed_is_one_history(void **state)
{
    static char first[TRANSCRIPT_BYTES];
    const sample_range seeds = sample_of(SEEDS / 10, SEEDS / 100);
    for (uint64_t seed = seeds.first; seed < seeds.end; seed++)
        for (trouble t = NOTHING; t <= ABORT; t++)
            for (int run = 0; run < 2; run++) {
                play(seed, t, TRANSCRIPT_BYTES);
                if (run) assert_string_equal(world.transcript, first);
                memcpy(first, world.transcript, sizeof first);
                hki_world_close(&world);
            }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(messages_alone_end_all_calls),
        cmocka_unit_test(a_shortage_of_memory_passes),
        cmocka_unit_test(a_death_is_reported),
        cmocka_unit_test(a_call_that_differs_is_reported),
        cmocka_unit_test(a_missed_call_is_reported),
        cmocka_unit_test(a_silent_rank_is_reported),
        cmocka_unit_test(a_pause_does_no_harm),
        cmocka_unit_test(a_stopped_rank_is_reported),
        cmocka_unit_test(a_cut_network_is_reported),
        cmocka_unit_test(an_early_departure_is_reported),
        cmocka_unit_test(an_abort_is_reported),
        cmocka_unit_test(a_seed_is_one_history),
    };
    setenv("HOCKET_DEBUG_FILE", "/dev/null", 0); /* thousands of communicators break */
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
