/* SPDX-License-Identifier: Apache-2.0
 * A resized plan and its program equal those that are built anew, for every algorithm. */
#include "task/plan_cache.h"

#include "test.h"

enum { MAX_RANKS = 9, CALLS = 40 };

static hki_prng prng = {.state = 16};
static size_t in_counts[MAX_RANKS], out_counts[MAX_RANKS], displs[MAX_RANKS];

static size_t below(size_t n) { return hki_prng_below(&prng, n); }

static size_t random_count(size_t scale, bool may_be_empty)
{
    return may_be_empty && !below(6) ? 0 : scale / 2 + below(scale);
}

static void draw_counts(hki_call *c, size_t scale)
{
    const hki_op_row *op = &hki_ops[c->op];
    const bool gaps = below(2);
    const bool empty = !below(4);
    for (uint32_t r = 0; r < c->ranks; r++) {
        in_counts[r] = random_count(scale, empty);
        out_counts[r] = r == c->rank ? in_counts[r] : random_count(scale, empty);
        displs[r] = 2 * scale * (c->ranks - 1 - r);
    }
    if (op->in.counted && op->in.is == HKI_BLOCKS && hki_has_in(c)) {
        c->in_counts = in_counts;
        c->in_displs = gaps ? displs : NULL;
    }
    if (op->out.counted && op->out.is == HKI_BLOCKS && hki_has_out(c)) {
        c->out_counts = out_counts;
        c->out_displs = gaps ? displs : NULL;
    }
    const bool has_count = !hki_op_has_counts(c->op) || hki_op_rooted(c->op);
    c->count = has_count && hki_op_moves(c->op) ? in_counts[c->rank] : 0;
}

#define SAME(field) assert_int_equal(a->field, b->field)

static void assert_same_steps(const hki_plan *a, const hki_plan *b)
{
    SAME(nsteps);
    for (uint32_t i = 0; i < a->nsteps; i++) {
        SAME(steps[i].kind);
        SAME(steps[i].scale);
        SAME(steps[i].peer);
        SAME(steps[i].nsrc);
        SAME(steps[i].nto);
        assert_true(hki_slice_equal(a->steps[i].slice, b->steps[i].slice));
    }
    SAME(nsrcs);
    for (uint32_t i = 0; i < a->nsrcs; i++)
        assert_true(hki_slice_equal(a->srcs[i], b->srcs[i]));
    SAME(npeers);
    for (uint32_t i = 0; i < a->npeers; i++)
        SAME(peers[i]);
}

static void assert_same_blocks(const hki_plan *a, const hki_plan *b)
{
    SAME(call.count);
    SAME(longest);
    for (int buf = 0; buf < HKI_BUFS; buf++) {
        SAME(blocks[buf].n);
        for (uint32_t i = 0; i < a->blocks[buf].n; i++) {
            SAME(blocks[buf].off[i]);
            SAME(blocks[buf].len[i]);
        }
    }
}

static void assert_same_program(const hki_program *a, const hki_program *b)
{
    SAME(w);
    SAME(chunks);
    SAME(temp_bytes);
    SAME(one_piece);
    SAME(fast_path);
    SAME(first_sends);
    for (uint32_t i = 0; i < a->plan->nsteps; i++) {
        SAME(steps[i].small);
        SAME(steps[i].elems);
        SAME(steps[i].bytes);
        SAME(steps[i].at);
        SAME(steps[i].counts);
        SAME(steps[i].posts);
        const hki_step *s = &a->plan->steps[i];
        for (uint32_t k = s->src; k < s->src + s->nsrc; k++)
            SAME(src_at[k]);
    }
}

/* Returns how often a plan was resized. */
static uint64_t compare_calls(hki_call c, hki_wish wish, hki_cache settings)
{
    hki_cache kept = settings;
    const size_t scale = (size_t)4 << below(17);
    for (int i = 0; i < CALLS; i++) {
        hki_cache fresh = settings;
        hk_status statuses[2];
        char error[160];
        draw_counts(&c, scale);
        hki_entry *a = hki_cache_get(&kept, &c, wish, 0, &statuses[0], error);
        hki_entry *b = hki_cache_get(&fresh, &c, wish, 0, &statuses[1], error);
        assert_int_equal(statuses[0], statuses[1]);
        if (a) {
            assert_ptr_equal(a->algo, b->algo);
            SAME(fingerprint);
            assert_int_equal(a->fingerprint, hki_signature_fingerprint(0, &b->signature));
            assert_same_steps(&a->plan, &b->plan);
            assert_same_blocks(&a->plan, &b->plan);
            assert_same_program(&a->program, &b->program);
            hki_cache_unpin(a);
            hki_cache_unpin(b);
        }
        hki_cache_free(&fresh);
    }
    hki_cache_free(&kept);
    return kept.resizes;
}

static uint64_t compare_on_random_hosts(hki_op op, const hki_algo *forced)
{
    hki_call c = {.op = op, .ranks = 1 + below(MAX_RANKS), .dtype = below(2) ? HK_F32 : HK_BF16};
    c.red = (hki_reduction){.op = HKI_SUM, .divisor = c.ranks, .commutes = true};
    c.red.scaling = below(2) ? HKI_SCALE_AVG : HKI_SCALE_NONE;
    c.rank = below(c.ranks);
    c.root = hki_op_rooted(op) ? below(c.ranks) : 0;
    c.in_place = hki_op_in_place(op) && !hki_op_rooted(op) && below(2);
    uint32_t host[MAX_RANKS];
    const size_t hosts = 1 + below(4);
    for (uint32_t r = 0; r < c.ranks; r++)
        host[r] = below(hosts);
    hki_layout *layout = hki_layout_new(c.ranks, host);
    assert_non_null(layout);
    if (layout->hosts > 1 && !below(8))
        hki_layout_set_rates(layout, (const uint32_t[]){1000, 100, 1000, 500});
    c.layout = layout;
    const hki_codec *codec = hki_codec_find("int8");
    if (layout->hosts > 1 && !hki_call_codec_objection(&c, codec) && !below(4)) c.codec = codec;
    const hki_cache settings = {.slot_bytes = (size_t)4096 << below(8),
                                .where = hki_where_of(layout->hosts > 1, below(2))};
    const uint64_t resizes = compare_calls(c, hki_wish_for(forced), settings);
    hki_free(layout);
    return resizes;
}

static void a_resized_plan_equals_a_new_one(void **state)
{
    HKI_EACH_DATA_COLLECTIVE (op)
        for (const hki_algo *const *a = hki_algos; *a; a++) {
            uint64_t resizes = 0;
            if (!((*a)->ops & HKI_OP_BIT(op))) continue;
            for (int i = 0; i < rounds(INSTRUMENTED ? 8 : 60); i++)
                resizes += compare_on_random_hosts(op, *a);
            assert_true(resizes > 0);
        }
}

static void a_resized_plan_follows_the_choice_of_algorithm(void **state)
{
    HKI_EACH_DATA_COLLECTIVE (op)
        for (int i = 0; i < rounds(INSTRUMENTED ? 20 : 300); i++)
            compare_on_random_hosts(op, NULL);
}

static void a_million_counts_of_requests_reuse_the_cache(void **state)
{
    hki_cache cache = {.slot_bytes = 65536, .where = HKI_LOCAL};
    hki_call c = {.op = HKI_ALL_REDUCE, .ranks = 4, .dtype = HK_F32, .red.commutes = true};
    for (c.count = 100000; c.count < 1100000; c.count++) {
        hk_status status = HK_OK;
        char error[160];
        hki_entry *e = hki_cache_get_exact(&cache, &c, 0, 0, &status, error);
        assert_non_null(e);
        assert_int_equal(e->plan.call.count, c.count);
        hki_cache_unpin(e);
    }
    assert_int_equal(cache.builds, HKI_CACHE_SETS * HKI_CACHE_WAYS);
    hki_cache_free(&cache);
}

static void a_million_counts_allocate_nothing(void **state)
{
    enum { FIRST = 1 << 20 };
    hki_cache cache = {.slot_bytes = 65536, .where = HKI_LOCAL};
    hki_call c = {.op = HKI_ALL_REDUCE, .ranks = 4, .dtype = HK_F32, .red.commutes = true};
    uint64_t allocations = 0;
    for (c.count = FIRST + 1; c.count <= FIRST + 1000000; c.count++) {
        hk_status status = HK_OK;
        char error[160];
        hki_entry *e = hki_cache_get(&cache, &c, 0, 0, &status, error);
        assert_non_null(e);
        hki_cache_unpin(e);
        if (!allocations) allocations = hki_alloc_count();
    }
    assert_int_equal(hki_alloc_count(), allocations);
    assert_int_equal(cache.builds, 1);
    hki_cache_free(&cache);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_resized_plan_equals_a_new_one),
        cmocka_unit_test(a_resized_plan_follows_the_choice_of_algorithm),
        cmocka_unit_test(a_million_counts_of_requests_reuse_the_cache),
        cmocka_unit_test(a_million_counts_allocate_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
