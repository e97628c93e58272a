/* SPDX-License-Identifier: Apache-2.0
 *
 * How parameters are cut into buckets, for models that are easy to follow and for models by chance.
 */
#include "train/train.h"
#include "test.h"

enum { MOST = 200 };

static hki_param params[MOST];
static hk_buckets model = {.params = params};

static void add(hk_dtype dtype, size_t count)
{
    params[model.n++] = (hki_param){.count = count,
                                    .bytes = count * hk_dtype_size(dtype),
                                    .dtype = dtype};
}

static size_t bucket_of(const hki_bucket_layout *l, size_t param) { return l->slots[param].bucket; }

static void the_last_layers_leave_first(void **state)
{
    hki_bucket_layout l;
    model.n = 0;
    for (size_t k = 0; k < 10; k++)
        add(HK_F32, 1000);
    /* Buckets of two and more; the first parameter is by itself, in the one that leaves last. */
    assert_true(hki_bucket_layout_make(&l, &model, 8000, 4000));
    assert_int_equal(l.n, 6);
    static const size_t wanted[10] = {5, 4, 3, 3, 2, 2, 1, 1, 0, 0};
    for (size_t k = 0; k < 10; k++)
        assert_int_equal(bucket_of(&l, k), wanted[k]);
    assert_int_equal(l.buckets[0].list[0], 9); /* in the order of backward */
    assert_int_equal(l.buckets[0].list[1], 8);
    assert_int_equal(l.slots[8].offset, 4032); /* 4000 bytes, up to a line */
    assert_ptr_equal(l.flag, l.buckets[5].memory + 4000);
    hki_bucket_layout_free(&l, NULL);
}

static void types_do_not_mix(void **state)
{
    hki_bucket_layout l;
    model.n = 0;
    for (size_t k = 0; k < 8; k++)
        add(k % 2 ? HK_F32 : HK_BF16, 100);
    assert_true(hki_bucket_layout_make(&l, &model, 1 << 20, 200));
    assert_int_equal(l.n, 3);
    assert_int_equal(bucket_of(&l, 0), 2);
    assert_int_equal(bucket_of(&l, 1), 1);
    assert_int_equal(bucket_of(&l, 7), 1);
    assert_int_equal(bucket_of(&l, 2), 0);
    hki_bucket_layout_free(&l, NULL);
}

/* The average of an integer flag can be 0 although a rank has raised it. */
static void integers_have_no_flag(void **state)
{
    hki_bucket_layout l;
    model.n = 0;
    add(HK_I32, 10);
    assert_true(hki_bucket_layout_make(&l, &model, 0, 0));
    assert_null(l.flag);
    assert_int_equal(l.buckets[0].elements, 10);
    hki_bucket_layout_free(&l, NULL);
}

/* Beside a flag nothing may be rounded, but the communicator's wire format may do so. */
static void a_large_bucket_has_no_flag(void **state)
{
    hki_bucket_layout l;
    for (int k = 0; k < 3; k++) {
        model.n = 0;
        add(HK_F32, (1 << 18) + (k == 1));
        model.allow_unused = k == 2;
        assert_true(hki_bucket_layout_make(&l, &model, 0, 0));
        assert_int_equal(l.flag != NULL, k == 0);
        assert_int_equal(l.buckets[0].exact, k == 0);
        hki_bucket_layout_free(&l, NULL);
    }
    model.allow_unused = false;
}

/* Small parameters travel exactly, in the bucket that leaves last, which has the flag. */
static void small_ones_keep_out_of_a_wire_format(void **state)
{
    hki_bucket_layout l;
    model.n = 0;
    memcpy(model.wire, "int8", sizeof "int8");
    model.feedback = true;
    for (size_t k = 0; k < 8; k++) {
        add(k == 6 ? HK_F64 : HK_F32, k % 2 ? 10 : 2000);
        params[k].small = k % 2;
    }
    assert_true(hki_bucket_layout_make(&l, &model, 16000, 8000));
    static const size_t wanted[8] = {2, 3, 1, 3, 1, 3, 0, 3};
    for (size_t k = 0; k < 8; k++)
        assert_int_equal(bucket_of(&l, k), wanted[k]);
    static const bool exact[4] = {true, false, false, true};
    for (size_t k = 0; k < 4; k++) {
        assert_int_equal(l.buckets[k].exact, exact[k]);
        assert_int_equal(!l.buckets[k].residual, exact[k]);
    }
    assert_ptr_equal(l.flag, l.buckets[3].memory + 3 * HKI_LINE + 40);
    hki_bucket_layout_free(&l, NULL);
    for (size_t k = 0; k < 8; k++)
        params[k].small = false;
    model.n = 1; /* without small ones a format might lose it */
    assert_true(hki_bucket_layout_make(&l, &model, 0, 0));
    assert_null(l.flag);
    hki_bucket_layout_free(&l, NULL);
    *model.wire = 0;
    model.feedback = false;
}

/* ---- Any model */

/* Gradients lie one behind the other on lines, each bucket's in the order of its list. */
static void check_places(const hki_bucket_layout *l)
{
    size_t all = 0;
    for (size_t b = 0; b < l->n; b++) {
        const hki_bucket *u = &l->buckets[b];
        size_t end = 0;
        for (size_t k = 0; k < u->n; k++) {
            const size_t i = u->list[k];
            assert_int_equal(bucket_of(l, i), b);
            assert_int_equal(params[i].dtype, u->dtype);
            assert_int_equal(l->slots[i].offset, hki_round_up(end, HKI_LINE));
            assert_true(k == 0 || i < u->list[k - 1]);
            end = l->slots[i].offset + params[i].bytes;
        }
        const size_t flag = b == l->n - 1 && l->flag ? hk_dtype_size(u->dtype) : 0;
        assert_int_equal(u->elements * hk_dtype_size(u->dtype), end + flag);
        assert_true(b == 0 || u->list[u->n - 1] < u[-1].list[u[-1].n - 1]);
        all += u->n;
    }
    assert_int_equal(all, model.n);
}

static void any_model_has_few_buckets(void **state)
{
    static const hk_dtype types[] = {HK_F32, HK_BF16, HK_F64};
    hki_prng chance = {.state = 5};
    for (int k = 0; k < 300; k++) {
        hki_bucket_layout l;
        size_t total = 0;
        model.n = 0;
        for (size_t n = 1 + hki_prng_below(&chance, MOST); n; n--)
            add(types[hki_prng_below(&chance, 1 + k % 3)],
                1 + hki_prng_below(&chance, n % 9 ? 300 : 9000));
        const size_t bucket_bytes = 1 + hki_prng_below(&chance, 20000);
        for (size_t i = 0; i < model.n; i++)
            total += params[i].bytes;
        assert_true(
            hki_bucket_layout_make(&l, &model, bucket_bytes, hki_prng_below(&chance, 9000)));
        check_places(&l);
        /* One more for the first parameters, which are kept apart. */
        assert_true(l.n <= (total + bucket_bytes - 1) / bucket_bytes + 3 + 1);
        hki_bucket_layout_free(&l, NULL);
    }
}

static void without_memory_nothing_is_kept(void **state)
{
    hki_bucket_layout l;
    model.n = 0;
    for (size_t k = 0; k < 5; k++)
        add(HK_F32, 100);
    *model.wire = '?';
    model.feedback = true;
    for (uint64_t fails = 1;; fails++) {
        hki_alloc_fail_at(fails);
        const bool made = hki_bucket_layout_make(&l, &model, 800, 400);
        hki_alloc_fail_at(0);
        if (made) break;
        assert_true(!l.n && !l.slots && !l.lists && !l.buckets);
    }
    hki_bucket_layout_free(&l, NULL);
    *model.wire = 0;
    model.feedback = false;
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_last_layers_leave_first),
        cmocka_unit_test(types_do_not_mix),
        cmocka_unit_test(integers_have_no_flag),
        cmocka_unit_test(a_large_bucket_has_no_flag),
        cmocka_unit_test(small_ones_keep_out_of_a_wire_format),
        cmocka_unit_test(any_model_has_few_buckets),
        cmocka_unit_test(without_memory_nothing_is_kept),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
