/* SPDX-License-Identifier: Apache-2.0
 *
 * Progress under HK_TOOL_GLOO_WAITS, in a simulated world. All ranks issue a drawn list of
 * collectives, each at its own pace. Whatever has finished in a model of Gloo must have finished
 * here. The PyTorch tests compare that model's rules with Gloo itself. */
#include "plan/reduction.h"
#include "sim/world.h"
#include "test.h"
#include "tune/decoupling.h"

enum { RANKS = HKI_WORLD_RANKS, CALLS = 10, SLOTS = 8, SLOT_BYTES = 4096, HISTORIES = 300 };
enum { CHUNK = SLOT_BYTES / sizeof(int32_t), LONGEST = 20 * CHUNK };

static hki_world world;
static uint64_t random_state;
static hki_call calls[CALLS];
static uint32_t issued[RANKS];
static const hki_world_call *made[RANKS][CALLS];
static int32_t *in[RANKS][CALLS], *out[RANKS][CALLS];
static bool started[RANKS][CALLS], finished[RANKS][CALLS]; /* on Gloo */

static uint32_t draw(uint32_t n)
{
    return (uint32_t)((random_state = hki_mix(random_state, 1)) % n);
}

/* ---- Gloo */

static bool has_data(const hki_call *c, uint32_t i, uint32_t rank)
{
    return started[rank][i] && (rank == c->root || has_data(c, i, hki_gloo_parent(c, rank)));
}

static bool needs(const hki_call *c, uint32_t rank, uint32_t other)
{
    if (c->op == HKI_BROADCAST) return other != c->root && hki_gloo_parent(c, other) == rank;
    if (c->op == HKI_GATHER || c->op == HKI_SCATTER) return rank == c->root || other == c->root;
    if (c->op == HKI_ALL_REDUCE || !c->count) return c->count;
    const uint32_t owners = hki_gloo_reduce_owners(c);
    return rank == c->root || rank < owners || other + 1 >= rank || other + 1 < owners;
}

static bool can_finish(uint32_t rank, uint32_t i)
{
    const hki_call *c = &calls[i];
    for (uint32_t other = 0; other < world.ranks; other++)
        if (needs(c, rank, other) && !started[other][i]) return false;
    return c->op == HKI_BROADCAST ? has_data(c, i, rank) : started[rank][i];
}

static bool is_sum(uint32_t i) { return calls[i].op == HKI_ALL_REDUCE && calls[i].count; }

/* Two threads take the calls in order. Consecutive sums count as one coalesced call. */
static void run_gloo(void)
{
    for (uint32_t i = 0; i < CALLS; i++) {
        for (uint32_t r = 0; r < world.ranks; r++) {
            uint32_t pending = 0;
            for (uint32_t k = 0; k < i; k++)
                pending += !finished[r][k] && !(k + 1 < i && is_sum(k) && is_sum(k + 1));
            started[r][i] = i < issued[r] && pending < 2;
        }
        for (uint32_t r = 0; r < world.ranks; r++)
            finished[r][i] = can_finish(r, i);
    }
}

/* ---- hocket */

static int32_t value(uint32_t rank, uint32_t call, size_t at)
{
    return (int32_t)(rank * 1000003 + call * 10007 + at);
}

static void issue(uint32_t rank)
{
    const uint32_t i = issued[rank]++;
    hki_call c = calls[i];
    c.rank = rank;
    in[rank][i] = hki_alloc(hki_in_bytes(&c) + 1);
    out[rank][i] = hki_alloc(hki_out_bytes(&c) + 1);
    for (size_t at = 0; at < hki_in_bytes(&c) / sizeof(int32_t); at++)
        in[rank][i][at] = value(rank, i, at);
    const bool is_fast = world.layout->hosts == 1 && c.count < CHUNK && draw(2) &&
                         !world.rank[rank].tasks.overtaking.is_seen;
    made[rank][i] = hki_world_collect(&world, &c, NULL, is_fast, in[rank][i], out[rank][i]);
    assert_non_null(made[rank][i]);
}

static int32_t expected(const hki_call *c, uint32_t i, size_t at)
{
    if (c->op == HKI_BROADCAST) return value(c->root, i, at);
    if (c->op == HKI_SCATTER) return value(c->root, i, c->rank * c->count + at);
    if (c->op == HKI_GATHER) return value((uint32_t)(at / c->count), i, at % c->count);
    int32_t sum = 0;
    for (uint32_t r = 0; r < c->ranks; r++)
        sum += value(r, i, at);
    return sum;
}

/* Runs until nothing moves. Votes and stuck calls have real timers, which expire here. */
static void settle(void)
{
    for (uint64_t before = 0, quiet = 0; quiet < 3;) {
        uint64_t progress = 0;
        hki_world_run(&world, 1000);
        for (uint32_t r = 0; r < world.ranks; r++) {
            hki_tasks *tasks = &world.rank[r].tasks;
            tasks->overtaking.since_us = 0;
            for (uint32_t c = 0; c < HKI_QUEUES; c++)
                tasks->channels[c].vote.deadline_us = 0;
            progress += tasks->engine->progress;
            hki_sim_wake(world.sim, r);
        }
        quiet = progress == before ? quiet + 1 : 0;
        before = progress;
    }
}

static void compare(uint64_t seed)
{
    run_gloo();
    for (uint32_t r = 0; r < world.ranks; r++)
        for (uint32_t i = 0; i < issued[r]; i++) {
            const hki_call *c = &calls[i];
            bool is_early = false;
            for (uint32_t other = 0; other < world.ranks; other++)
                is_early |= made[r][i]->over && c->count && needs(c, r, other) &&
                            issued[other] <= i;
            if (is_early || made[r][i]->status || (finished[r][i] && !made[r][i]->over))
                fail_msg("seed %llu, rank %u of %u: %s #%u of %zu, root %u, is %s (%s)",
                         (unsigned long long)seed, r, world.ranks, hki_op_name(c->op), i + 1,
                         c->count, c->root, made[r][i]->over ? "over" : "stuck",
                         hk_status_name(made[r][i]->status));
        }
}

static void check_results_and_free(void)
{
    for (uint32_t r = 0; r < world.ranks; r++)
        for (uint32_t i = 0; i < CALLS; i++) {
            hki_call c = calls[i];
            c.rank = r;
            size_t wrong = 0;
            for (size_t at = 0; at < hki_out_bytes(&c) / sizeof(int32_t); at++)
                wrong += out[r][i][at] != expected(&c, i, at);
            assert_int_equal(wrong, 0);
            hki_free(in[r][i]);
            hki_free(out[r][i]);
        }
}

/* ---- Histories */

static void open_world(uint64_t seed)
{
    const hki_sim_params params = {.ranks = 3 + draw(RANKS - 2),
                                   .slots = SLOTS,
                                   .slot_bytes = SLOT_BYTES,
                                   .seed = seed,
                                   .delay_us = 1,
                                   .jitter_us = 20,
                                   .lends = true};
    assert_true(hki_world_open(&world, &params));
    /* Hosts only select plans and channels here: all ranks share one ring, as within a host. */
    const uint32_t per_host = (uint32_t[]){RANKS, 2, 1}[draw(3)];
    uint32_t host[RANKS];
    for (uint32_t r = 0; r < world.ranks; r++)
        host[r] = r / per_host;
    world.layout = hki_layout_new(world.ranks, host);
    world.layout->latency_ns = per_host < RANKS ? draw(2) * 1000000 : 0;
    for (uint32_t r = 0; r < world.ranks; r++) {
        world.rank[r].tasks.flags = HK_SYNC_ROOTED | HK_TOOL_GLOO_WAITS;
        world.rank[r].tasks.cache.where = per_host < RANKS ? HKI_REMOTE : HKI_LOCAL;
        world.rank[r].routes.shape.latency_ns = world.layout->latency_ns;
        issued[r] = 0;
    }
}

static hki_call draw_call(void)
{
    static const hki_op ops[] = {HKI_BROADCAST, HKI_BROADCAST, HKI_GATHER,
                                 HKI_SCATTER,   HKI_REDUCE,    HKI_ALL_REDUCE};
    static const size_t counts[] = {0, 1, 3, 9, CHUNK, 3 * CHUNK, SLOTS * CHUNK, LONGEST};
    const hki_op op = ops[draw(HKI_COUNT(ops))];
    hki_call c = {.op = op,
                  .ranks = world.ranks,
                  .root = hki_op_rooted(op) ? draw(world.ranks) : 0,
                  .dtype = HK_I32,
                  .count = counts[draw(HKI_COUNT(counts))],
                  .synchronous = hki_op_rooted(op),
                  .gloo_waits = hki_op_rooted(op),
                  .layout = world.layout,
                  .slots = SLOTS};
    /* A direct broadcast counts on TCP's buffers for each peer. */
    if (op == HKI_BROADCAST && c.count == CHUNK && world.layout->most == 1) c.count++;
    if (!hki_op_reduces(op)) return c;
    c.redop = HK_SUM;
    assert_true(hki_redop_resolve(HK_SUM, c.ranks, &c.red));
    return c;
}

static void finishes_what_gloo_finishes(void **state)
{
    uint32_t overtaking = 0;
    for (uint64_t seed = 1; seed <= HISTORIES; seed++) {
        random_state = seed;
        open_world(seed);
        for (uint32_t i = 0; i < CALLS; i++)
            calls[i] = i && is_sum(i - 1) && draw(2) ? calls[i - 1] : draw_call();
        for (uint32_t left = world.ranks * CALLS; left;) {
            const uint32_t late = draw(world.ranks);
            for (uint32_t r = 0; r < world.ranks; r++)
                for (uint32_t n = r == late ? 0 : draw(5); n && issued[r] < CALLS; n--, left--) {
                    issue(r);
                    hki_world_run(&world, draw(30));
                }
            settle();
            compare(seed);
        }
        overtaking += atomic_load(&world.rank[0].bulletin.overtaker) != 0;
        check_results_and_free();
        hki_world_close(&world);
    }
    assert_true(overtaking > HISTORIES / 4);
}

static void a_rank_that_is_always_late_is_rarely_awaited(void **state)
{
    const hki_call c = {.op = HKI_BROADCAST, .ranks = 4, .dtype = HK_I32, .count = 1 << 24};
    const uint64_t first_us = hki_vote_grace_us(&c, 0);
    uint32_t long_waits = 0;
    for (uint32_t failures = 100; failures < 1100; failures++)
        long_waits += hki_vote_grace_us(&c, failures) > first_us / 10;
    assert_in_range(long_waits, 5, 20);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(finishes_what_gloo_finishes),
        cmocka_unit_test(a_rank_that_is_always_late_is_rarely_awaited)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
