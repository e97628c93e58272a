/* SPDX-License-Identifier: Apache-2.0
 * The engine with pollers that the test makes: no communicator, no other rank. */
#include "engine/engine.h"

#include "os/os.h"
#include "test.h"

typedef struct counter {
    hki_poller poller; /* first: a poller is its counter */
    int left;          /* steps to go */
    int checks, freed;
    bool needed;
} counter;

static counter *of(const hki_poller *p) { return (counter *)(uintptr_t)p; }

static bool progress(hki_poller *p)
{
    if (!of(p)->left) return false;
    of(p)->left--;
    return true;
}

static void check(hki_poller *p, uint64_t now_us) { of(p)->checks++; }
static bool unsent(hki_poller *p) { return false; }
static bool needed(hki_poller *p) { return of(p)->needed; }
static void freed(hki_poller *p) { of(p)->freed++; }

static void lost(hki_poller *p, const hki_loss *loss) {}
static const hki_poller_ops ops = {progress, check, unsent, lost, needed, freed, NULL, NULL, NULL};

static hki_engine *engine;

static int start(void **state)
{
    hk_status status;
    char error[160];
    engine = hki_engine_get(&status, error);
    if (engine) hki_lock_take(&engine->lock);
    return !engine;
}

static int end(void **state)
{
    hki_lock_give(&engine->lock);
    hki_engine_put(engine);
    return 0;
}

static bool none_left(void *arg) { return ((const counter *)arg)->left == 0; }
static bool never(void *arg) { return false; }

static void whoever_waits_drives_all(void **state)
{
    counter awaited = {.poller.ops = &ops, .left = 300}, other = {.poller.ops = &ops, .left = 70};
    hki_poller_add(engine, &awaited.poller);
    hki_poller_add(engine, &other.poller);
    assert_true(hki_engine_wait(engine, none_left, &awaited, UINT64_MAX));
    assert_int_equal(other.left, 0);
    hki_poller_remove(engine, &awaited.poller);
    other.left = 5;
    assert_true(hki_engine_wait(engine, none_left, &other, UINT64_MAX));
    assert_int_equal(awaited.left, 0);
    hki_poller_remove(engine, &other.poller);
    assert_null(engine->pollers);
}

static void a_wait_ends_at_its_deadline(void **state)
{
    counter idle = {.poller.ops = &ops};
    hki_poller_add(engine, &idle.poller);
    assert_false(hki_engine_wait(engine, never, NULL, hki_now_us()));
    assert_true(idle.checks > 0); /* who waits looks after the others */
    hki_poller_remove(engine, &idle.poller);
}

/* Nobody holds the lock of that memory, so the kernel says that its owner has ended. */
static void who_moves_is_not_asked_about(void **state)
{
    hki_segment s;
    assert_int_equal(hki_segment_open(&s, 1 << 20, true), 0);
    hki_view *v = hki_engine_view(engine, dup(s.fd), s.token, "");
    assert_non_null(v);
    const _Atomic uint32_t *own = &hki_segment_head_of(engine->segment->base)->looks;
    uint64_t now_us = hki_now_us();
    for (uint32_t k = 1; k <= 3; k++) {
        atomic_fetch_add(&hki_segment_head_of(s.base)->looks, 1u);
        hki_engine_check(engine, now_us += 1000000);
        assert_false(v->died);
        assert_int_equal(atomic_load(own), k);
    }
    hki_engine_check(engine, now_us + 1000000);
    assert_true(v->died);
    hki_engine_unview(engine, v);
    hki_segment_close(&s);
}

/* Nobody holds the locks of their memory either. One look finds out about so many. */
static void a_few_are_looked_after_at_once(void **state)
{
    enum { AT_ONCE = 8 };
    hki_segment s[AT_ONCE];
    hki_view *v[AT_ONCE];
    for (int k = 0; k < AT_ONCE; k++) {
        assert_int_equal(hki_segment_open(&s[k], 1 << 20, true), 0);
        v[k] = hki_engine_view(engine, dup(s[k].fd), s[k].token, "");
        assert_non_null(v[k]);
    }
    hki_engine_check(engine, hki_now_us() + 1000000);
    for (int k = 0; k < AT_ONCE; k++)
        assert_false(v[k]->died); /* it was alive when this process got its memory */
    hki_engine_check(engine, hki_now_us() + 2000000);
    for (int k = 0; k < AT_ONCE; k++) {
        assert_true(v[k]->died);
        hki_engine_unview(engine, v[k]);
        hki_segment_close(&s[k]);
    }
}

typedef struct call {
    hki_callback callback; /* first */
    struct call *then;     /* is queued when this one has run */
    bool ran, settled;
} call;

static void run(hki_callback *c)
{
    assert_true(hki_in_callback());
    assert_true(hki_lock_try(&engine->lock)); /* nobody holds it now */
    hki_lock_give(&engine->lock);
    ((call *)c)->ran = true;
}

static void settle(hki_callback *c)
{
    call *this = (call *)c;
    assert_true(this->ran);
    assert_false(hki_in_callback());
    this->settled = true;
    if (this->then) hki_callback_queue(engine, &this->then->callback);
}

static bool settled(void *arg) { return ((const call *)arg)->settled; }

static void callbacks_run_in_order_without_the_lock(void **state)
{
    call third = {.callback = {.run = run, .settle = settle}};
    call second = {.callback = {.run = run, .settle = settle}, .then = &third};
    call first = {.callback = {.run = run, .settle = settle}, .then = &second};
    hki_callback_queue(engine, &first.callback);
    assert_false(first.ran); /* not in the middle of whatever queued it */
    assert_true(hki_engine_wait(engine, settled, &third, UINT64_MAX));
    assert_true(first.settled && second.settled);
    assert_null(engine->called);
}

static void retired_pollers_stay_while_needed(void **state)
{
    counter gone = {.poller.ops = &ops}, read = {.poller.ops = &ops, .needed = true};
    hki_poller_retire(engine, &gone.poller);
    hki_poller_retire(engine, &read.poller);
    hki_engine_free_retired(engine, false);
    assert_int_equal(gone.freed, 1);
    assert_int_equal(read.freed, 0);
    read.needed = false;
    hki_engine_free_retired(engine, false);
    assert_int_equal(read.freed, 1);
    counter last = {.poller.ops = &ops, .needed = true};
    hki_poller_retire(engine, &last.poller);
    hki_engine_free_retired(engine, true); /* the engine ends */
    assert_int_equal(last.freed, 1);
    assert_null(engine->retired);
}

static void let_others_run(void)
{
    hki_lock_give(&engine->lock);
    hki_yield();
    hki_lock_take(&engine->lock);
}

static void an_engine_ends_while_its_thread_sleeps(void **state)
{
    engine->unfinished = 1;
    assert_true(hki_progress_start(engine));
    while (!engine->sleepers)
        let_others_run();
    engine->unfinished = 0;
}

static void the_thread_finds_work_that_an_idle_caller_has_left(void **state)
{
    counter left = {.poller.ops = &ops};
    assert_true(hki_progress_start(engine));
    assert_false(hki_progress_defer(engine));
    engine->credit.spent_us = HKI_MAX_CREDIT_US;
    while (!engine->thread.resting || !hki_progress_defer(engine)) {
        if (engine->thread.rests_for_ever) hki_progress_poke(engine);
        let_others_run();
    }
    const uint32_t wakeups = atomic_load(&engine->thread.work);
    left.left = 5;
    hki_poller_add(engine, &left.poller);
    engine->unfinished = 1;
    hki_progress_need(engine);
    assert_int_equal(atomic_load(&engine->thread.work), wakeups);
    while (left.left)
        let_others_run();
    engine->unfinished = 0;
    hki_poller_remove(engine, &left.poller);
}

static atomic_int announcements;

static void count_announcement(hki_end *unused, uint8_t code) { announcements++; }

static void *announce(void *arg)
{
    hki_engine_announce_exit();
    return arg;
}

static void an_exit_waits_for_the_lock_unless_its_thread_holds_it(void **state)
{
    hki_end counting = {.ops = &(hki_end_ops){.announce_exit = count_announcement}};
    pthread_t thread;
    engine->ends = &counting;
    assert_int_equal(pthread_create(&thread, NULL, announce, NULL), 0);
    while (!hki_lock_wanted(&engine->lock))
        hki_yield();
    hki_sleep_us(-1, 300000); /* as if this thread were preempted */
    hki_lock_give(&engine->lock);
    pthread_join(thread, NULL);
    hki_lock_take(&engine->lock);
    const int by_other_thread = announcements;
    hki_engine_announce_exit(); /* as from a signal handler */
    engine->ends = NULL;
    assert_int_equal(by_other_thread, 1);
    assert_int_equal(announcements, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(whoever_waits_drives_all, start, end),
        cmocka_unit_test_setup_teardown(a_wait_ends_at_its_deadline, start, end),
        cmocka_unit_test_setup_teardown(who_moves_is_not_asked_about, start, end),
        cmocka_unit_test_setup_teardown(a_few_are_looked_after_at_once, start, end),
        cmocka_unit_test_setup_teardown(callbacks_run_in_order_without_the_lock, start, end),
        cmocka_unit_test_setup_teardown(retired_pollers_stay_while_needed, start, end),
        cmocka_unit_test_setup_teardown(an_engine_ends_while_its_thread_sleeps, start, end),
        cmocka_unit_test_setup_teardown(the_thread_finds_work_that_an_idle_caller_has_left, start,
                                        end),
        cmocka_unit_test_setup_teardown(an_exit_waits_for_the_lock_unless_its_thread_holds_it,
                                        start, end),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
