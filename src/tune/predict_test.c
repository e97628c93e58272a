/* SPDX-License-Identifier: Apache-2.0
 *
 * Predicted times are those that can be computed by hand, and name what holds a call up. */
#include "algo/plans_test.h"
#include "tune/predict.h"
#include "test.h"

enum { SLOT = 512 << 10 };

static hki_prediction predict_with(hki_op op, const char *name, const char *hosts,
                                   const char *rates, size_t count, const hki_rates *v)
{
    hki_layout *l;
    const char *error;
    hki_prediction p;
    assert_int_equal(hki_layout_read(hosts, strlen(hosts), &l, &error), HK_OK);
    if (rates) assert_int_equal(hki_layout_read_rates(rates, strlen(rates), l, &error), HK_OK);
    l->latency_ns = v->far.latency_ns;
    world_call w = f32_call(op, l->ranks, count, HKI_SCALE_NONE);
    w.call.redop = HK_SUM;
    w.call.layout = l;
    w.call.slots = 8;
    const hki_algo *a = hki_algo_find(op, name);
    assert_non_null(a);
    assert_int_equal(world_plans_build(&plans, a, &w), HK_OK);
    assert_true(hki_predict(plans.at, l->ranks, SLOT, v, &p));
    hki_free(l);
    return p;
}

static hki_prediction predict(const char *name, const char *hosts, size_t count, const hki_rates *v)
{
    return predict_with(HKI_ALL_REDUCE, name, hosts, NULL, count, v);
}

static void assert_near(uint64_t ns, uint64_t expected, unsigned percent)
{
    const uint64_t off = ns > expected ? ns - expected : expected - ns;
    if (off > expected * percent / 100)
        fail_msg("%llu ns, expected %llu within %u %%", (unsigned long long)ns,
                 (unsigned long long)expected, percent);
}

/* 125 MB/s, and CPUs that cost nothing: what the busiest link carries is the time. */
static const hki_rates links = {.link_ps = 8000};

static void test_links(void **state)
{
    const uint64_t whole = (uint64_t)(4 << 20) * 8; /* ns for 4 MiB on a link */
    const size_t count = (4 << 20) / sizeof(float);
    assert_near(predict("ring", "1+1", count, &links).ns, whole, 5);
    assert_near(predict("ring", "1+1+1+1", count, &links).ns, whole * 3 / 2, 10);
    const hki_prediction crossed = predict("ring", "0 1 0 1", count, &links);
    assert_near(crossed.ns, whole * 3, 10); /* each message leaves its host */
    assert_int_not_equal(crossed.limit, HKI_LIMIT_CPU);
    assert_near(predict("hierarchical_ring", "0 1 0 1", count, &links).ns, whole, 15);
}

static void test_a_pipeline_pays_the_latency_once(void **state)
{
    const hki_rates far = {.link_ps = 8000, .far.latency_ns = 20000000};
    assert_near(predict("ring", "1+1+1+1", 4, &far).ns, UINT64_C(6) * far.far.latency_ns, 1);
    for (uint64_t bytes = 32 << 20; bytes <= 512 << 20; bytes *= 16) {
        const uint64_t ns = 12 * bytes + far.far.latency_ns;
        assert_near(predict("ring", "1+1+1+1", bytes / 4, &far).ns, ns, 3);
        assert_near(predict("hierarchical_direct", "2+2+2+2", bytes / 4, &far).ns, ns, 5);
    }
}

static void test_uplinks(void **state)
{
    const hki_rates v = {.link_ps = 800, .uplink = {.latency_ns = 2000000, .byte_ps = 8000}};
    const uint64_t whole = (uint64_t)(32 << 20) * 8; /* ns for 32 MiB on an uplink */
    const size_t count = (32 << 20) / sizeof(float);
    const char *const racks = "1+1+1+1+1+1 sites 0 1 0 1 0 1";
    const hki_rates no_delay = {.link_ps = 800, .uplink.byte_ps = 8000};
    const hki_prediction once = predict("site_ring", racks, count, &no_delay);
    assert_near(once.ns, whole, 10);
    assert_int_equal(once.limit, HKI_LIMIT_UPLINK);
    assert_near(predict("one_shot", racks, count, &no_delay).ns, 9 * whole, 5);
    assert_near(predict("site_direct", racks, 4, &v).ns, v.uplink.latency_ns, 1);
}

static void test_slow_link(void **state)
{
    const size_t count = (1 << 20) / sizeof(float);
    const hki_prediction p = predict_with(HKI_ALL_REDUCE, "ring", "1+1+1+1",
                                          "0.125 0.125 0.0125 0.125", count, &links);
    assert_int_equal(p.which, 2);
    assert_int_not_equal(p.limit, HKI_LIMIT_CPU);
    assert_true(p.percent > 80);
    assert_near(p.ns, (uint64_t)(1 << 20) * 80 * 3 / 2, 25);
}

/* A message of each of two ranks, one after the other: latency, and work at both ends. */
static void test_latency(void **state)
{
    const hki_rates v = {.near = {1000, 5000, 0}, .far = {3000, 50000, 0}};
    assert_int_equal(predict("one_shot", "2", 2, &v).ns, 1000 + 5000 + 1000);
    assert_int_equal(predict("one_shot", "1+1", 2, &v).ns, 3000 + 50000 + 3000);
    assert_int_equal(predict("recursive_doubling", "1+1+1+1", 2, &v).ns, 2 * 56000);
}

static void test_cpus(void **state)
{
    const size_t count = (1 << 20) / sizeof(float);
    hki_rates v = {.near = {1000, 1000, 100}, .reduce_ps = 100};
    const hki_prediction own = predict("direct", "8", count, &v);
    v.cpus = 2;
    const hki_prediction shared = predict("direct", "8", count, &v);
    assert_int_equal(own.limit, HKI_LIMIT_CPU);
    assert_near(shared.ns, own.ns * 7 / 2, 40);
    assert_true(shared.percent > 90);
}

/* Of long vectors the first chunks are played, and the others take as long. */
static void test_extended(void **state)
{
    const hki_rates v = {.near = {1000, 1000, 100},
                         .far = {9000, 40000, 300},
                         .reduce_ps = 40,
                         .link_ps = 800};
    const uint64_t one = predict("circulant", "2+2", (size_t)4 << 20 >> 2, &v).ns,
                   ten = predict("circulant", "2+2", (size_t)40 << 20 >> 2, &v).ns;
    assert_near(ten, one * 9, 20);
    /* The root gets the vector from three hosts, and the first chunks from some of them first. */
    const uint64_t bytes = 40 << 20;
    const size_t count = bytes / sizeof(float);
    const hki_prediction p = predict_with(HKI_REDUCE, "binomial", "1+1+1+1+1+1+1+1", NULL, count,
                                          &links);
    assert_near(p.ns, 3 * bytes * 8, 5);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_links),     cmocka_unit_test(test_uplinks),
        cmocka_unit_test(test_slow_link), cmocka_unit_test(test_a_pipeline_pays_the_latency_once),
        cmocka_unit_test(test_latency),   cmocka_unit_test(test_cpus),
        cmocka_unit_test(test_extended)};
    return cmocka_run_group_tests(tests, open_plans, close_plans);
}
