/* SPDX-License-Identifier: Apache-2.0 */
#include "task/plan_cache.h"
#include "net/shm/shm_port.h"
#include "tune/window.h"
#include "test.h"

enum { PLACES = HKI_CACHE_SETS * HKI_CACHE_WAYS };

static hki_cache cache;

static int start(void **state)
{
    cache = (hki_cache){.slot_bytes = 4096, .where = HKI_LOCAL};
    return 0;
}

static int end(void **state)
{
    for (unsigned i = 0; i < PLACES; i++) {
        hki_entry *e = cache.entries[i / HKI_CACHE_WAYS][i % HKI_CACHE_WAYS];
        while (e && e->pins)
            hki_cache_unpin(e);
    }
    hki_cache_free(&cache);
    return 0;
}

/* The pinned plan of an all_reduce. Its tag keeps it from being resized for another count. */
static hki_entry *get(size_t count)
{
    const hki_call call = {.op = HKI_ALL_REDUCE,
                           .ranks = 4,
                           .dtype = HK_F32,
                           .count = count,
                           .red = {.op = HKI_SUM, .commutes = true}};
    char error[160];
    hk_status status;
    hki_entry *e = hki_cache_get(&cache, &call, 0, (int)count, &status, error);
    assert_non_null(e);
    assert_int_equal(status, HK_OK);
    assert_int_equal(e->plan.call.count, count);
    return e;
}

static void use(size_t first, size_t n)
{
    for (size_t count = first; count < first + n; count++)
        hki_cache_unpin(get(count));
}

static void a_plan_is_built_once(void **state)
{
    const hki_entry *first = get(1);
    assert_ptr_equal(get(1), first);
    assert_ptr_not_equal(get(2), first);
    assert_int_equal(cache.builds, 2);
}

static void a_plan_in_use_stays(void **state)
{
    hki_entry *in_use = get(1);
    use(2, 8 * PLACES);
    const uint64_t builds = cache.builds;
    assert_ptr_equal(get(1), in_use);
    assert_int_equal(cache.builds, builds);
}

static void the_least_recently_used_goes(void **state)
{
    use(1, 1);
    use(2, 8 * PLACES);
    const uint64_t builds = cache.builds;
    use(1, 1);
    assert_int_equal(cache.builds, builds + 1);
    use(1, 1);
    assert_int_equal(cache.builds, builds + 1);
}

/* Those without a place are freed after use, which sanitizers check. */
static void more_can_be_in_use_than_have_a_place(void **state)
{
    static hki_entry *entries[2 * PLACES];
    unsigned strays = 0;
    for (size_t i = 0; i < HKI_COUNT(entries); i++) {
        entries[i] = get(i + 1);
        strays += entries[i]->stray;
    }
    assert_true(strays >= PLACES);
    for (size_t i = 0; i < HKI_COUNT(entries); i++)
        hki_cache_unpin(entries[i]);
}

/* Links that differ: the plans of all ranks are written to choose the algorithm. */
static void without_memory_no_algorithm_is_chosen(void **state)
{
    static const char hosts[] = "1+1+1", rates[] = "1 1 0.1";
    const char *why;
    char error[160];
    hki_layout *l;
    assert_int_equal(hki_layout_read(hosts, strlen(hosts), &l, &why), HK_OK);
    assert_int_equal(hki_layout_read_rates(rates, strlen(rates), l, &why), HK_OK);
    const hki_call call = {.op = HKI_ALL_REDUCE,
                           .ranks = 3,
                           .layout = l,
                           .dtype = HK_F32,
                           .count = 1 << 20,
                           .red = {.op = HKI_SUM, .commutes = true}};
    cache.where = HKI_REMOTE;
    hk_status status = HK_NO_MEMORY;
    uint64_t n = 1;
    for (; status; n += 1 + n / 8) {
        hki_alloc_fail_at(n);
        hki_cache_get(&cache, &call, 0, 0, &status, error);
        hki_alloc_fail_at(0);
        assert_true(!status || status == HK_NO_MEMORY);
    }
    assert_true(n > 100); /* the choice was made to fail, too */
    hki_free(l);
}

_Static_assert(HKI_WINDOW_MAX_SLOTS <= PARCELS, "the ring holds the messages of a window");

static void many_ranks_get_more_and_shorter_slots(void **state)
{
    hki_call call = {.op = HKI_ALL_REDUCE,
                     .ranks = 64,
                     .slots = 8,
                     .dtype = HK_F32,
                     .red = {.op = HKI_SUM, .commutes = true}};
    char error[160];
    hk_status status;
    cache.slot_bytes = 64 << 10;
    for (call.count = 1000000; call.count < 1000002; call.count++) {
        hki_entry *e = hki_cache_get(&cache, &call, 0, 0, &status, error);
        assert_non_null(e);
        assert_int_equal(e->plan.call.slots, 64);
        assert_int_equal(e->program.slot_bytes, 8 << 10);
        hki_cache_unpin(e);
    }
    assert_int_equal(cache.resizes, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_plan_is_built_once, start, end),
        cmocka_unit_test_setup_teardown(a_plan_in_use_stays, start, end),
        cmocka_unit_test_setup_teardown(the_least_recently_used_goes, start, end),
        cmocka_unit_test_setup_teardown(more_can_be_in_use_than_have_a_place, start, end),
        cmocka_unit_test_setup_teardown(without_memory_no_algorithm_is_chosen, start, end),
        cmocka_unit_test_setup_teardown(many_ranks_get_more_and_shorter_slots, start, end),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
