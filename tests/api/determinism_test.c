/* SPDX-License-Identifier: Apache-2.0
 *
 * Rates, round trips and detected sites change no bit of a reduction. Each seed draws a call and a
 * placement. The plan cache and the executors run it in the simulator, first without measurements
 * and then with several. Nor does it matter which ranks of a job form a group of some size. */
#include "kern/elem.h"
#include "plan/check.h"
#include "plan/reduction.h"
#include "plan/siblings.h"
#include "sample.h"
#include "sim/sim.h"
#include "task/plan_cache.h"
#include "test.h"

#include <malloc.h>

enum { MAX_RANKS = 72, SLOTS = 4, MAX_TOTAL_BYTES = INSTRUMENTED ? 8 << 20 : 96 << 20 };

/* On both sides of the thresholds for RDMA, high latency, the stream probe and distant hosts. */
static const uint32_t latencies_ns[] = {0,       2000,    374999,  375000,
                                        1000000, 6999999, 7000000, 1 << 27};

typedef struct job {
    uint64_t seed;
    hki_call call;
    hki_where where;
    hki_wish wish;
    bool relaxed, declares_sites;
    uint32_t host[MAX_RANKS], node[MAX_RANKS];
    size_t counts[MAX_RANKS];
} job;

typedef struct outcome {
    uint64_t hash;
    const hki_algo *algo;
} outcome;

static uint32_t pick(hki_prng *g, uint64_t n) { return (uint32_t)(hki_prng_next(g) % n); }

static void draw_placement(job *j, hki_prng *g)
{
    const uint32_t kind = pick(g, 8), hosts = 2 + pick(g, kind ? 8 : 32);
    uint32_t ranks = 0;
    for (uint32_t h = 0; h < hosts; h++) {
        const uint32_t sizes[] = {1, 1, 1, 1, 2, 1 + pick(g, 3), 8, 1 + pick(g, 8)};
        for (uint32_t i = 0; i < sizes[kind]; i++, ranks++) {
            j->host[ranks] = h;
            j->node[ranks] = i < 4 ? 0 : i / 2;
        }
    }
    for (uint32_t r = pick(g, 3) ? ranks : 1; r < ranks; r++) {
        const uint32_t other = pick(g, r), host = j->host[r];
        j->host[r] = j->host[other];
        j->host[other] = host;
    }
    j->call.ranks = ranks;
    j->where = pick(g, 4) ? HKI_REMOTE : HKI_REMOTE_OVERSUBSCRIBED;
}

static void draw_call(job *j, hki_prng *g)
{
    static const hki_op ops[] = {HKI_REDUCE_SCATTER,   HKI_REDUCE_SCATTER, HKI_REDUCE, HKI_REDUCE,
                                 HKI_REDUCE_SCATTER_V, HKI_SCAN,           HKI_EXSCAN};
    static const hk_dtype types[] = {HK_F32, HK_F32, HK_F64, HK_BF16, HK_F16};
    hki_call *c = &j->call;
    c->op = pick(g, 2) ? HKI_ALL_REDUCE : ops[pick(g, HKI_COUNT(ops))];
    c->dtype = types[pick(g, HKI_COUNT(types))];
    c->redop = (hk_redop[]){
        HK_SUM, HK_SUM, HK_PROD, HK_MAX, HK_AVG, HK_AVG}[pick(g, hki_op_scans(c->op) ? 4 : 6)];
    assert_true(hki_redop_resolve(c->redop, c->ranks, &c->red));
    c->red.commutes = pick(g, 10);
    c->root = hki_op_rooted(c->op) ? pick(g, c->ranks) : 0;
    c->in_place = c->op == HKI_ALL_REDUCE && pick(g, 2);
    c->slots = SLOTS;
    const hki_codec *codec = hki_codec_find(hki_codec_name((uint8_t)pick(g, 20)));
    if (codec && !hki_call_codec_objection(c, codec)) c->codec = codec;

    const size_t least = (size_t)1 << (pick(g, 8) ? 12 + pick(g, 12) : 3 + pick(g, 9)),
                 bytes = hki_min(least + pick(g, least), MAX_TOTAL_BYTES / c->ranks);
    c->count = bytes / hk_dtype_size(c->dtype);
    if (hki_ops[c->op].in.is != HKI_VECTOR) c->count = c->count / c->ranks + 1;
    if (hki_op_has_counts(c->op)) {
        for (uint32_t r = 0; r < c->ranks; r++)
            j->counts[r] = pick(g, c->count + 1);
        c->in_counts = j->counts;
        c->count = 0;
    }
    hki_forced forced;
    if (pick(g, 10) || !c->red.commutes) return;
    assert_true(hki_forced_parse("all_reduce:hierarchical_direct", &forced, (char[160]){0}));
    j->wish = forced.by_op[c->op];
}

static void draw_sites(hki_layout *l, bool is_declared, uint64_t seed)
{
    hki_prng g = {.state = seed};
    uint32_t site[MAX_RANKS];
    const uint32_t sites = 2 + pick(&g, 3), is_consecutive = pick(&g, 2);
    for (uint32_t h = 0; h < l->hosts; h++)
        site[h] = is_consecutive ? h * sites / l->hosts : pick(&g, sites);
    hki_layout_set_sites(l, site, is_declared);
}

/* Rates span every size at which a rule of rate times latency can apply. */
static void draw_links(hki_layout *l, uint32_t latency_ns, hki_prng *g)
{
    uint32_t rate[MAX_RANKS];
    l->latency_ns = latency_ns;
    l->slowest_rate = (1U << pick(g, 16)) - 1;
    if (l->sites || (latency_ns && pick(g, 4))) return;
    l->slowest_rate = 10 << pick(g, 8);
    for (uint32_t h = 0; h < l->hosts; h++)
        rate[h] = l->slowest_rate * (pick(g, 3) ? 10 : 1 + pick(g, 7));
    hki_layout_set_rates(l, rate);
}

/* Returns random values of that type. Each rank reads them from another offset. */
static const uint8_t *input_of(hk_dtype dtype, uint32_t rank)
{
    static uint8_t *inputs[HK_DTYPES];
    const size_t size = hk_dtype_size(dtype), bytes = hki_min(MAX_TOTAL_BYTES, 17 << 20);
    if (!inputs[dtype]) {
        hki_prng g = {.state = 1};
        assert_non_null(inputs[dtype] = malloc(bytes));
        for (size_t at = 0; at < bytes; at += size) {
            const double wide = (double)(int64_t)hki_prng_next(&g) * 0x1.6p-62;
            const float single = (float)wide;
            const uint16_t half = dtype == HK_F16 ? f16_round(single) : bf16_round(single);
            memcpy(inputs[dtype] + at, (const void *[]){&half, &single, &wide}[size / 4], size);
        }
    }
    return inputs[dtype] + (size_t)rank * 1024;
}

/* The cache may resize the plan of a slightly shorter call. */
static hki_entry *plan_of(hki_cache *cache, const job *j, const hki_call *c, bool is_second)
{
    hk_status status;
    char error[160];
    if (is_second) {
        hki_call shorter = *c;
        shorter.count -= c->count / 4;
        hki_cache_unpin(plan_of(cache, j, &shorter, false));
    }
    hki_entry *e = hki_cache_get(cache, c, j->wish, 0, &status, error);
    if (!e) fail_msg("seed %llu: %s", (unsigned long long)j->seed, error);
    HKI_ASSERT(e);
    return e;
}

static outcome run(const job *j, const hki_layout *l)
{
    static hki_cache caches[MAX_RANKS];
    hki_entry *entries[MAX_RANKS];
    hki_plan *plans[MAX_RANKS];
    uint8_t *out[MAX_RANKS];
    const size_t slot_bytes = hki_usual_slot_bytes(j->where);
    hki_call c = j->call;
    HKI_ASSERT(c.ranks > 1);
    c.layout = l;
    uint32_t slots = SLOTS;
    outcome result = {0};
    for (c.rank = 0; c.rank < c.ranks; c.rank++) {
        caches[c.rank] = (hki_cache){.slot_bytes = slot_bytes,
                                     .link = l->slowest_rate,
                                     .where = j->where,
                                     .relaxed = j->relaxed};
        hki_entry *e = entries[c.rank] = plan_of(
            &caches[c.rank], j, &c, (l->latency_ns && !l->rate) || (l->model && j->seed % 2));
        plans[c.rank] = &e->plan;
        slots = e->plan.call.slots;
        result.algo = e->algo;
    }
    hki_check_report report;
    if (hki_check(plans, c.ranks, slots, &report))
        fail_msg("seed %llu: %s: %s", (unsigned long long)j->seed, result.algo->name, report.text);
    hki_sim *sim = hki_sim_create(&(hki_sim_params){.ranks = c.ranks,
                                                    .slots = slots,
                                                    .slot_bytes = slot_bytes,
                                                    .seed = j->seed,
                                                    .jitter_us = 10,
                                                    .executor = HKI_SIM_MIXED,
                                                    .lends = j->seed % 2});
    assert_non_null(sim);
    for (c.rank = 0; c.rank < c.ranks; c.rank++) {
        const uint8_t *in = input_of(c.dtype, c.rank);
        uint8_t *to = out[c.rank] = calloc(hki_out_bytes(&c) + 1, 1);
        assert_non_null(to);
        if (c.in_place) in = memcpy(to, in, hki_out_bytes(&c));
        assert_int_equal(hki_sim_load(sim, c.rank, &entries[c.rank]->program, in, to, 1), HK_OK);
    }
    hki_sim_run(sim, HKI_SIM_NEVER);
    for (c.rank = 0; c.rank < c.ranks; c.rank++) {
        assert_int_equal(hki_sim_verdict_of(sim, c.rank).state, HKI_SIM_DONE);
        if (c.op == HKI_ALL_REDUCE && c.rank)
            assert_false(memcmp(out[0], out[c.rank], hki_out_bytes(&c)));
        else
            result.hash = hki_hash_bytes(result.hash, out[c.rank], hki_out_bytes(&c));
    }
    hki_sim_destroy(sim);
    for (uint32_t r = 0; r < c.ranks; r++) {
        free(out[r]);
        hki_cache_unpin(entries[r]);
        hki_cache_free(&caches[r]);
    }
    return result;
}

/* Returns whether some link changed the bits, and counts those that changed the algorithm. */
static bool bits_differ(job j, uint64_t *other_algorithms)
{
    hki_prng g = {.state = hki_mix(j.seed, 1)};
    draw_placement(&j, &g);
    if (!j.call.count) draw_call(&j, &g);
    outcome first = {0};
    for (size_t i = 0; i <= HKI_COUNT(latencies_ns); i++) {
        hki_layout *l = hki_layout_new(j.call.ranks, j.host);
        assert_non_null(l);
        hki_layout_set_locality(l, j.node, NULL);
        if (j.declares_sites) draw_sites(l, true, j.seed);
        if (!j.declares_sites && i && pick(&g, 2)) draw_sites(l, false, hki_prng_next(&g));
        if (!hki_layout_encodes(l)) j.call.codec = NULL;
        if (i) draw_links(l, latencies_ns[i - 1], &g);
        const outcome next = run(&j, l);
        hki_free(l);
        if (!i) first = next;
        *other_algorithms += next.algo != first.algo;
        if (next.hash == first.hash) continue;
        print_message("seed %llu: %s by %s and by %s differ\n", (unsigned long long)j.seed,
                      hki_op_name(j.call.op), first.algo->name, next.algo->name);
        return true;
    }
    return false;
}

static void test_links_change_the_algorithm_but_no_bit(void **state)
{
    const sample_range seeds = sample_of(1500, INSTRUMENTED ? 8 : 20);
    uint64_t other_algorithms = 0;
    for (uint64_t seed = seeds.first; seed < seeds.end; seed++)
        assert_false(bits_differ((job){.seed = seed}, &other_algorithms));
    print_message("%llu runs took another algorithm\n", (unsigned long long)other_algorithms);
    assert_true(other_algorithms > 0);
}

static void test_declared_sites_alone_decide_the_bits(void **state)
{
    const sample_range seeds = sample_of(500, INSTRUMENTED ? 3 : 8);
    for (uint64_t seed = seeds.first; seed < seeds.end; seed++)
        assert_false(bits_differ((job){.seed = seed, .declares_sites = true}, &(uint64_t){0}));
}

/* A sum and its send are one step only at a low latency. */
static void test_compressed_16_bit_sums(void **state)
{
    const hki_call call = {.op = HKI_ALL_REDUCE,
                           .dtype = HK_BF16,
                           .red = {.op = HKI_SUM, .commutes = true},
                           .redop = HK_SUM,
                           .count = 5000,
                           .codec = hki_codec_find("int8"),
                           .slots = SLOTS};
    for (uint64_t seed = 0; seed < 4; seed++)
        assert_false(bits_differ((job){.seed = seed, .call = call}, &(uint64_t){0}));
}

static void test_relaxed_determinism_changes_bits(void **state)
{
    for (uint64_t seed = 0; !bits_differ((job){.seed = seed, .relaxed = true}, &(uint64_t){0});
         seed++)
        assert_true(seed < 20);
}

static hki_layout *read_layout(const char *text)
{
    hki_layout *l;
    assert_int_equal(hki_layout_read(text, strlen(text), &l, &(const char *){0}), HK_OK);
    return l;
}

/* Returns the layout of these ranks of a job. */
static hki_layout *group_in(const hki_layout *all, const uint32_t *members, uint32_t n)
{
    uint32_t host[MAX_RANKS] = {0}, node[MAX_RANKS], l3[MAX_RANKS];
    for (uint32_t i = 0; i < n; i++) {
        host[i] = all->host[members[i]];
        node[i] = all->level[HKI_NUMA]->host[members[i]];
        l3[i] = all->level[HKI_L3]->host[members[i]];
    }
    hki_layout *l = hki_layout_new(n, host);
    assert_non_null(l);
    hki_layout_set_locality(l, node, l3);
    for (uint32_t h = 0; all->sites && h < l->hosts; h++)
        host[h] = all->sites->host[all->host[members[hki_layout_first_rank(l, h)]]];
    if (all->sites) hki_layout_set_sites(l, host, all->declares_sites);
    return l;
}

static outcome run_in(job j, const hki_layout *all, const uint32_t *members, hki_prng *g)
{
    hki_layout *l = group_in(all, members, j.call.ranks), *model;
    if (l->hosts > 1 && pick(g, 2))
        draw_links(l, latencies_ns[pick(g, HKI_COUNT(latencies_ns))], g);
    assert_true(hki_siblings_model(l, all, members, &model));
    hki_layout_set_model(l, model);
    j.where = hki_where_of(l->hosts > 1, j.seed % 4 == 0);
    const outcome result = run(&j, l);
    hki_free(l);
    hki_free(model);
    return result;
}

/* Takes the first and the last group of the outermost and of the innermost mesh dimension, and then
 * any ranks in any order. */
static void compare_groups(const char *text, uint32_t n, uint64_t seed)
{
    hki_prng g = {.state = hki_mix(seed, n)};
    hki_layout *all = read_layout(text);
    job j = {.seed = seed, .call.ranks = n};
    draw_call(&j, &g);
    j.call.codec = NULL;
    uint32_t members[MAX_RANKS] = {0};
    outcome first = {0};
    for (uint32_t i = 0; i < 6; i++) {
        const uint32_t stride = i < 2 ? all->ranks / n : 1,
                       shift = i % 2 && i < 4 ? all->ranks - 1 - (n - 1) * stride : 0;
        for (uint32_t r = 0; r < all->ranks; r++) {
            const uint32_t other = i < 4 ? r : pick(&g, r + 1);
            members[r] = members[other];
            members[other] = r * stride + shift;
        }
        const outcome next = run_in(j, all, members, &g);
        if (!i) first = next;
        if (next.hash != first.hash)
            fail_msg("seed %llu: %s of %u ranks in %s: %s differs from %s",
                     (unsigned long long)seed, hki_op_name(j.call.op), n, text, next.algo->name,
                     first.algo->name);
    }
    hki_free(all);
}

static void test_groups_of_one_size_give_the_same_bits(void **state)
{
    static const struct {
        const char *job;
        uint32_t ranks;
    } cases[] = {{"3+3", 3},
                 {"4+2", 3},
                 {"4+4", 4},
                 {"4+4", 7},
                 {"6+6", 6},
                 {"5+5+6", 8},
                 {"4+4+4", 6},
                 {"3+3+3+3", 4},
                 {"5+5+5+5+5", 5},
                 {"14+12+14", 20},
                 {"0 1 2 0 1 2 0 1 2", 3},
                 {"16+16 numa 8", 4},
                 {"24+24 numa 12", 16},
                 {"16+16 numa 11+5+8+8", 8},
                 {"16 numa 8", 8},
                 {"48 numa 28+20 l3 14+14+10+10", 24},
                 {"18 numa 11+7", 9},
                 {"1+1+1+1+1+1+1+1 sites 3+5", 4},
                 {"4+4+4 sites 2+1", 6},
                 {"3+3+3+3 sites 2+2 detected", 4}};
    const size_t n = HKI_COUNT(cases);
    const sample_range seeds = sample_of(100 * n, INSTRUMENTED ? 5 : n);
    for (uint64_t seed = seeds.first; seed < seeds.end; seed++)
        compare_groups(cases[seed % n].job, cases[seed % n].ranks, seed);
}

/* So they run the plans that a whole job of that layout runs. */
static void test_groups_that_are_placed_alike_need_no_model(void **state)
{
    static const struct {
        const char *job;
        uint32_t members[4];
    } cases[] = {{"4+4", {1, 3, 5, 7}},        {"4+4", {2, 3, 6, 7}},      {"6+2", {0, 2, 4, 6}},
                 {"2+2+2+2", {1, 3, 5, 7}},    {"2+2+2+2", {4, 5, 6, 7}},  {"8", {1, 2, 5, 7}},
                 {"8 l3 3+3+2", {4, 5, 6, 7}}, {"1+1+1+1+1", {0, 2, 3, 4}}};
    for (size_t i = 0; i < HKI_COUNT(cases); i++) {
        hki_layout *all = read_layout(cases[i].job), *l = group_in(all, cases[i].members, 4),
                   *model;
        assert_true(hki_siblings_model(l, all, cases[i].members, &model));
        assert_null(model);
        hki_free(l);
        hki_free(all);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_links_change_the_algorithm_but_no_bit),
        cmocka_unit_test(test_declared_sites_alone_decide_the_bits),
        cmocka_unit_test(test_groups_of_one_size_give_the_same_bits),
        cmocka_unit_test(test_groups_that_are_placed_alike_need_no_model),
        cmocka_unit_test(test_compressed_16_bit_sums),
        cmocka_unit_test(test_relaxed_determinism_changes_bits)};
    hki_kern_init(NULL);
    mallopt(M_MMAP_MAX, 0); /* page faults would take half of the time */
    mallopt(M_TRIM_THRESHOLD, -1);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
