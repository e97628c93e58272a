/* SPDX-License-Identifier: Apache-2.0
 *
 * Which way payload travels is found by trying: from made-up times the fastest way must come out,
 * soon and for good, and a new one when the machine has changed. */
#include "task/task.h"
#include "test.h"

#define ALL ((1u << HKI_WAYS) - 2)

#define SOON 10 /* calls after which the fastest way is known */

typedef struct series {
    hki_trial t;
    unsigned ways;
    size_t bytes;
    uint64_t ns[HKI_WAYS];       /* what a call takes */
    uint64_t theirs[HKI_WAYS];   /* and on the other side */
    uint32_t tried[HKI_WAYS];    /* calls that did */
    uint32_t calls, slow;        /* slow: the others of this number take ten times as long */
} series;

static hki_way run(series *m, uint32_t calls)
{
    if (!m->calls) hki_trial_begin(&m->t, m->bytes ? m->bytes : 256 << 10, false);
    while (calls--) {
        const hki_way way = hki_trial_next(&m->t, m->ways);
        const uint64_t more = m->slow && m->calls % m->slow == 0 ? 10 : 1;
        m->calls++;
        m->tried[way]++;
        assert_true(!way || m->ways >> way & 1);
        if (way) hki_trial_end(&m->t, way, m->ns[way] * more);
        m->t.theirs[way] = m->theirs[way];
    }
    return (hki_way)m->t.best;
}

static void the_fastest_is_found(void **state)
{
    series ring = {.ways = ALL, .ns = {0, 70, 71, 140, 130}},
           streamed = {.ways = ALL, .ns = {0, 300, 301, 140, 200}},
           fetched = {.ways = ALL, .ns = {0, 180, 181, 190, 130}},
           close = {.ways = ALL, .ns = {0, 100, 101, 96, 95}};
    assert_int_equal(run(&ring, SOON), HKI_WAY_RING);
    assert_int_equal(run(&streamed, SOON), HKI_WAY_STREAMED);
    assert_int_equal(run(&fetched, SOON), HKI_WAY_FETCHED);
    assert_int_equal(run(&close, SOON), HKI_WAY_RING); /* not worth it */
    series large = {.ways = ALL, .bytes = 4 << 20, .ns = {0, 300, 100, 200, 200}};
    assert_int_equal(run(&large, 6), HKI_WAY_STRING);
}

/* The other rank has come early, and so has waited. */
static void in_an_exchange_the_faster_side_counts(void **state)
{
    series m = {.t.is_exchange = true,
                .ways = ALL,
                .ns = {0, 60, 60, 30, 60},
                .theirs = {0, 500, 700, 900, 300}};
    assert_int_equal(run(&m, SOON), HKI_WAY_STREAMED);
}

static void ranks_that_begin_apart_get_in_step(void **state)
{
    for (size_t bytes = 4096; bytes <= 64 << 20; bytes *= 4) {
        hki_trial t[2] = {0};
        for (int r = 0; r < 2; r++)
            for (hki_trial_begin(&t[r], bytes, r); !t[r].bouts;)
                hki_trial_next(&t[r], ALL);
        assert_int_equal(t[0].bout, t[1].bout);
    }
}

static void a_new_call_takes_the_protocol_of_the_most_similar_one(void **state)
{
    static hki_engine engine;
    static hki_tasks tasks = {.engine = &engine};
    assert_int_equal(hki_ways_guess(&tasks, HKI_ALL_GATHER, 4096, ALL), HKI_WAY_UNKNOWN);
    engine.copy_ways[HKI_ALL_REDUCE] = HKI_WAY_STREAMED << 4 * 4;                 /* 1 MiB */
    engine.copy_ways[HKI_ALL_GATHER] = HKI_WAY_STRING | HKI_WAY_FETCHED << 4 * 5; /* 4 KiB, 4 MiB */
    assert_int_equal(hki_ways_guess(&tasks, HKI_ALL_TO_ALL, 1 << 20, ALL), HKI_WAY_FETCHED);
    assert_int_equal(hki_ways_guess(&tasks, HKI_ALL_TO_ALL, 20000, ALL), HKI_WAY_STRING);
    assert_int_equal(hki_ways_guess(&tasks, HKI_REDUCE, 20000, ALL), HKI_WAY_STREAMED);
    const unsigned without_cma = ALL & ~(1u << HKI_WAY_FETCHED);
    assert_int_equal(hki_ways_guess(&tasks, HKI_ALL_GATHER, 4 << 20, without_cma), HKI_WAY_STRING);
}

/* In a broadcast the reader finds what was written while it was busy. */
static void the_slower_side_counts(void **state)
{
    series apart = {.ways = ALL, .ns = {0, 24, 25, 27, 60}, .theirs = {0, 58, 59, 17, 60}},
           near = {.ways = ALL, .ns = {0, 20, 21, 16, 60}, .theirs = {0, 22, 23, 27, 60}};
    assert_int_equal(run(&apart, SOON), HKI_WAY_STREAMED);
    assert_int_equal(run(&near, SOON), HKI_WAY_RING);
}

static void only_what_is_possible_is_tried(void **state)
{
    series m = {.ways = 1u << HKI_WAY_RING | 1u << HKI_WAY_FETCHED, .ns = {0, 300, 301, 1, 200}};
    assert_int_equal(run(&m, 3000), HKI_WAY_FETCHED);
}

static void a_machine_that_changes_is_followed(void **state)
{
    series m = {.ways = ALL, .ns = {0, 70, 71, 140, 130}};
    assert_int_equal(run(&m, 5000), HKI_WAY_RING);
    m.ns[HKI_WAY_RING] = m.ns[HKI_WAY_STRING] = 300;
    assert_int_equal(run(&m, 600), HKI_WAY_FETCHED);
    m.ns[HKI_WAY_RING] = 70;
    assert_int_equal(run(&m, 600), HKI_WAY_RING);
}

/* Else one rank would go on as before while the other has changed. */
static void what_was_found_is_looked_up_at_once(void **state)
{
    series m = {.ways = ALL, .ns = {0, 300, 301, 140, 200}};
    uint32_t changes = 0;
    for (uint32_t k = 0; k < 5000; k++) {
        const uint8_t before = m.t.best;
        if (k == 2000) m.ns[HKI_WAY_RING] = 70;
        run(&m, 1);
        if (m.t.best == before) continue;
        changes++;
        assert_false(hki_trial_rests(&m.t));
    }
    assert_int_equal(changes, 2);
}

static void trying_costs_little(void **state)
{
    series m = {.ways = ALL, .ns = {0, 70, 71, 140, 130}};
    run(&m, SOON);
    assert_int_equal(m.tried[HKI_WAY_STREAMED] + m.tried[HKI_WAY_FETCHED], 4); /* of one bout */
    run(&m, 10000);
    assert_true(m.tried[HKI_WAY_UNKNOWN] > 9650);
}

/* Every third call meets something else that runs on the machine. */
static void a_slow_call_changes_nothing(void **state)
{
    series m = {.ways = ALL, .ns = {0, 70, 71, 140, 130}, .slow = 3};
    for (int k = 0; k < 100; k++)
        assert_int_equal(run(&m, 100), HKI_WAY_RING);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_fastest_is_found),
        cmocka_unit_test(in_an_exchange_the_faster_side_counts),
        cmocka_unit_test(ranks_that_begin_apart_get_in_step),
        cmocka_unit_test(a_new_call_takes_the_protocol_of_the_most_similar_one),
        cmocka_unit_test(the_slower_side_counts),
        cmocka_unit_test(only_what_is_possible_is_tried),
        cmocka_unit_test(a_machine_that_changes_is_followed),
        cmocka_unit_test(what_was_found_is_looked_up_at_once),
        cmocka_unit_test(trying_costs_little),
        cmocka_unit_test(a_slow_call_changes_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
