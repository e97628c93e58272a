/* SPDX-License-Identifier: Apache-2.0
 *
 * The executors over real lanes, ranks taking turns in one thread: however a plan is run its result
 * has the same bits, and ranks that make different calls find out. (sim/sim_test.c tries every
 * algorithm against chance.) */
#include "exec/exec.h"

#include "algo/algo.h"
#include "net/lanes_test.h"

#include <math.h>

enum { RANKS = 3, COUNT = 9000, SLOT = 4096, INLINE = UINT32_MAX };

static lanes w;
static hki_plan plans[RANKS];
static hki_program programs[RANKS];
static hki_run runs[RANKS];
static hki_run_state state_of[RANKS];
static float *in[RANKS], *out[RANKS]; /* in the ranks' segments, where they can be lent */

static int open_all(void **state)
{
    lanes_open(&w, RANKS, SLOT);
    for (uint32_t r = 0; r < RANKS; r++) {
        in[r] = hki_segment_alloc(&w.segment[r], RANKS * COUNT * sizeof(float));
        out[r] = hki_segment_alloc(&w.segment[r], RANKS * COUNT * sizeof(float));
        hki_plan_init(&plans[r]);
        programs[r] = (hki_program){0};
    }
    return 0;
}

static int close_all(void **state)
{
    for (uint32_t r = 0; r < RANKS; r++) {
        hki_program_fini(&programs[r]);
        hki_plan_fini(&plans[r]);
    }
    lanes_close(&w);
    return 0;
}

static void make_program(const char *algorithm, hki_call call, uint32_t rank)
{
    call.rank = rank;
    call.ranks = RANKS;
    call.dtype = HK_F32;
    call.slots = w.shape.slots;
    const hki_algo *a = hki_algo_find(call.op, algorithm);
    assert_non_null(a);
    assert_int_equal(hki_algo_plan(a, &call, &plans[rank]), HK_OK);
    assert_int_equal(hki_plan_hazards(&plans[rank]), HK_OK);
    assert_true(hki_program_init(&programs[rank], &plans[rank], SLOT));
}

static void make_all_reduce(const char *algorithm, const hki_codec *codec)
{
    const hki_reduction sum = {.op = HKI_SUM, .commutes = true};
    const hki_call call = {.op = HKI_ALL_REDUCE, .count = COUNT, .codec = codec, .red = sum};
    for (uint32_t r = 0; r < RANKS; r++)
        make_program(algorithm, call, r);
}

/* Runs all ranks until none gets any further. Each is handed over when it was blocked so many
 * times: 0 is event-driven from the start, INLINE never. */
static void run_all(uint32_t blocks, bool lend, const uint64_t fingerprint[RANKS])
{
    const void *sources[2 * RANKS];
    void *places[RANKS + 1], *storage[RANKS][2];
    uint32_t marks[RANKS][RANKS + 1] = {0}, blocked[RANKS] = {0};
    for (uint32_t r = 0; r < RANKS; r++) {
        const hki_program *g = &programs[r];
        storage[r][0] = hki_alloc(hki_program_temp_bytes(g) + 1);
        storage[r][1] = hki_alloc(hki_program_done_bytes(g));
        hki_run_start(&runs[r], g, w.port[r], in[r], out[r], storage[r][0], storage[r][1],
                      fingerprint[r]);
        runs[r].sources = sources;
        runs[r].places = places;
        runs[r].marks = marks[r];
        state_of[r] = HKI_RUN_BLOCKED;
        if (lend) hki_run_lend(&runs[r], COUNT * sizeof(float), COUNT * sizeof(float), false);
        if (!blocks) hki_run_hand_over(&runs[r]);
    }
    for (bool moved = true; moved;) {
        moved = false;
        for (uint32_t r = 0; r < RANKS; r++) {
            const uint32_t before = runs[r].steps_done;
            if (state_of[r] != HKI_RUN_BLOCKED) continue;
            state_of[r] = runs[r].event ? hki_run_event(&runs[r]) : hki_run_inline(&runs[r]);
            if (state_of[r] == HKI_RUN_BLOCKED && ++blocked[r] == blocks)
                hki_run_hand_over(&runs[r]);
            moved = moved || state_of[r] != HKI_RUN_BLOCKED || runs[r].steps_done != before ||
                    (blocks != INLINE && blocked[r] <= blocks);
        }
    }
    for (uint32_t r = 0; r < RANKS; r++) {
        assert_int_equal(state_of[r] == HKI_RUN_FAILED, runs[r].status != HK_OK);
        hki_free(storage[r][0]);
        hki_free(storage[r][1]);
    }
}

/* ---- The same bits */

/* Not exact, so that another order of additions shows in the last bits. */
static float value(uint32_t rank, size_t i) { return 0.1f * (float)((i * 31 + rank * 7) % 97); }

static void check_sums(const float *first)
{
    for (uint32_t r = 0; r < RANKS; r++) {
        if (r) assert_memory_equal(out[r], out[0], COUNT * sizeof(float));
        for (size_t i = 0; i < COUNT; i++) {
            const float sum = value(0, i) + value(1, i) + value(2, i);
            if (!(fabsf(out[r][i] - sum) <= 1e-4f))
                fail_msg("rank %u: element %zu is wrong", r, i);
        }
        assert_memory_equal(out[r], first, COUNT * sizeof(float));
    }
}

static void every_way_to_run_gives_the_same_bits(void **state)
{
    static const char *const algorithms[] = {"ring", "reduce_broadcast", "direct"};
    static const uint64_t fingerprint[RANKS] = {5, 5, 5};
    static float first[COUNT];
    for (size_t a = 0; a < HKI_COUNT(algorithms); a++) {
        make_all_reduce(algorithms[a], NULL);
        assert_true(programs[0].chunks > 2);
        for (uint32_t k = 0; k < 40; k++) {
            for (uint32_t r = 0; r < RANKS; r++)
                for (size_t i = 0; i < COUNT; i++) {
                    in[r][i] = value(r, i);
                    out[r][i] = -1;
                }
            run_all(k ? k / 2 : INLINE, k % 2, fingerprint);
            for (uint32_t r = 0; r < RANKS; r++)
                assert_int_equal(state_of[r], HKI_RUN_DONE);
            if (!k) memcpy(first, out[0], sizeof first);
            check_sums(first);
        }
    }
}

static double square(double v) { return v * v; }

/* All ranks end with the same bits, however the plan is run, and these are as near to the sums as
 * the codec says. */
static void encoded_sums_are_alike_and_near(void **state)
{
    static const uint64_t fingerprint[RANKS] = {5, 5, 5};
    static float first[COUNT];
    for (const hki_codec *const *codec = hki_codecs; *codec; codec++) {
        make_all_reduce("direct", *codec);
        for (uint32_t k = 0; k < 12; k++) {
            double lost = 0, all = 0;
            for (uint32_t r = 0; r < RANKS; r++)
                for (size_t i = 0; i < COUNT; i++) {
                    in[r][i] = value(r, i) - 4.8f;
                    out[r][i] = -1;
                }
            run_all(k ? k / 2 : INLINE, k % 2, fingerprint);
            if (!k) memcpy(first, out[0], sizeof first);
            for (uint32_t r = 0; r < RANKS; r++) {
                assert_int_equal(state_of[r], HKI_RUN_DONE);
                assert_memory_equal(out[r], first, sizeof first);
            }
            for (size_t i = 0; i < COUNT; i++) {
                const double sum = (double)value(0, i) + value(1, i) + value(2, i) - 3 * 4.8;
                lost += square(out[0][i] - sum);
                all += square(sum);
            }
            if (lost > square(2 * (*codec)->error) * all)
                fail_msg("%s: a relative error of %g", (*codec)->name, sqrt(lost / all));
        }
    }
}

/* ---- Different calls */

static void another_call_is_a_mismatch(void **state)
{
    make_all_reduce("direct", NULL);
    run_all(1, false, (const uint64_t[]){5, 6, 5});
    for (uint32_t r = 0; r < RANKS; r++)
        assert_int_equal(runs[r].status, HK_MISMATCH);
    assert_int_equal(runs[0].culprit, 1);
    assert_int_equal(runs[2].culprit, 1);
}

/* Rank 0 sends `sent` elements to rank 1, which expects `expected`. */
static void disagree(const char *algorithm, size_t sent, size_t expected)
{
    size_t counts[RANKS][RANKS] = {{10, 20, 30}, {40, 50, 60}, {70, 80, 90}}; /* [from][to] */
    for (uint32_t r = 0; r < RANKS; r++) {
        size_t from[RANKS];
        counts[0][1] = r == 1 ? expected : sent;
        for (uint32_t k = 0; k < RANKS; k++)
            from[k] = counts[k][r];
        make_program(algorithm,
                     (hki_call){.op = HKI_ALL_TO_ALL_V, .in_counts = counts[r], .out_counts = from},
                     r);
    }
    run_all(1, false, (const uint64_t[]){5, 5, 5});
}

/* Neither end believes that all is well, and whoever notices says the same of it. */
static void counts_that_differ_are_told(void **state)
{
    static const size_t pairs[][2] = {{0, 1},       {1, 0},       {20, 21},
                                      {2000, 1200}, {1200, 2000}, {5000, 0}};
    static const char *const algorithms[] = {"direct", "pairwise"};
    for (size_t k = 0; k < 2 * HKI_COUNT(pairs); k++) {
        const size_t sent = pairs[k / 2][0], expected = pairs[k / 2][1];
        open_all(state);
        disagree(algorithms[k % 2], sent, expected);
        assert_true(state_of[0] == HKI_RUN_FAILED || state_of[1] == HKI_RUN_FAILED);
        for (uint32_t r = 0; r < 2; r++) {
            assert_int_not_equal(state_of[r], HKI_RUN_DONE);
            if (state_of[r] != HKI_RUN_FAILED) continue;
            assert_int_equal(runs[r].status, HK_MISMATCH);
            assert_int_equal(runs[r].culprit, 1 - r);
            assert_int_equal(runs[r].sent, sent);
            assert_int_equal(runs[r].expected, expected);
            assert_int_equal(runs[r].to_culprit, r == 0);
        }
        close_all(state);
    }
}

static bool is_overwritten(const hki_plan *p, uint32_t step)
{
    const hki_slice sent = p->steps[step].slice;
    for (uint32_t i = step + 1; i < p->nsteps; i++) {
        const hki_step *s = &p->steps[i];
        if (s->kind == HKI_STEP_SEND || s->kind >= HKI_STEP_POST || s->slice.buf != sent.buf)
            continue;
        for (uint32_t a = 0; a < sent.n; a++)
            for (uint32_t b = 0; b < s->slice.n; b++)
                if (hki_slice_block(p, sent, a) == hki_slice_block(p, s->slice, b)) return true;
    }
    return false;
}

static void only_overwritten_data_is_excluded_from_zero_copy(void **state)
{
    uint32_t eligible = 0;
    for (const hki_algo *const *a = hki_algos; *a; a++) {
        const hki_call call = {.op = HKI_ALL_REDUCE,
                               .ranks = RANKS,
                               .dtype = HK_F32,
                               .count = COUNT,
                               .slots = w.shape.slots,
                               .red = {.op = HKI_SUM, .commutes = true}};
        if (!((*a)->ops & HKI_OP_BIT(call.op)) || hki_algo_objection(*a, &call)) continue;
        for (uint32_t r = 0; r < RANKS; r++) {
            hki_program_fini(&programs[r]);
            programs[r] = (hki_program){0};
            make_program((*a)->name, call, r);
            for (uint32_t i = 0; i < plans[r].nsteps; i++) {
                if (is_overwritten(&plans[r], i)) continue;
                if (!programs[r].steps[i].lends)
                    fail_msg("%s: rank %u copies in step %u", (*a)->name, r, i);
                eligible++;
            }
        }
    }
    assert_true(eligible > 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(every_way_to_run_gives_the_same_bits, open_all, close_all),
        cmocka_unit_test_setup_teardown(encoded_sums_are_alike_and_near, open_all, close_all),
        cmocka_unit_test_setup_teardown(another_call_is_a_mismatch, open_all, close_all),
        cmocka_unit_test(counts_that_differ_are_told),
        cmocka_unit_test_setup_teardown(only_overwritten_data_is_excluded_from_zero_copy, open_all,
                                        close_all),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
