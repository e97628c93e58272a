/* SPDX-License-Identifier: Apache-2.0
 * Bootstrap by all-gather callback. Ranks are processes, and the callback uses shared memory. */
#include "processes.h"

#include <sys/resource.h>

enum { RANKS = 3 };

static struct {
    pthread_barrier_t barrier;
    char blocks[RANKS * 1024];
} * shared;

static enum {
    NO_FAULT,
    BAD_SETTING,
    NO_DESCRIPTORS,
    OTHER_SETTING,
    WRONG_ORDER,
    FIRST_ROUND_FAILS,
    SECOND_ROUND_FAILS
} fault;

static int all_gather(const void *send, void *recv, size_t bytes, void *arg)
{
    static int round;
    const size_t rank = (size_t) * (int *)arg;
    memcpy(shared->blocks + (fault == WRONG_ORDER ? RANKS - 1 - rank : rank) * bytes, send, bytes);
    pthread_barrier_wait(&shared->barrier);
    memcpy(recv, shared->blocks, RANKS * bytes);
    pthread_barrier_wait(&shared->barrier);
    round++;
    return fault == (round == 1 ? FIRST_ROUND_FAILS : SECOND_ROUND_FAILS) ? 17 : 0;
}

/* Exits with the negated status of the creation. */
static int create_and_reduce(int rank, int ranks, int out)
{
    hk_comm *comm;
    hk_config config = HK_CONFIG_INIT;
    const unsigned descriptors = open_descriptors();
    if (rank == 1 && fault == BAD_SETTING) config.transport = "pigeon";
    if (rank == 1 && fault == OTHER_SETTING) config.determinism = "strict";
    if (rank == 1 && fault == NO_DESCRIPTORS) setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, 0});
    const hk_status status = hk_comm_create_oob(&comm, ranks, rank, all_gather, &rank, &config);
    if (status) {
        say_error(out, NULL);
        const bool leaks = rank == 0 && open_descriptors() != descriptors;
        return comm || leaks ? FAILED : -status;
    }
    int32_t sum = rank + 1;
    if (hk_all_reduce(&sum, &sum, 1, HK_I32, HK_SUM, comm, NULL, NULL)) return say_error(out, comm);
    say(out, "sum %d", sum);
    return hk_comm_destroy(comm) ? FAILED : FINE;
}

static void ranks_join(void **state)
{
    fault = NO_FAULT;
    expect_survivors(RANKS, create_and_reduce, -1, "sum 6");
}

static void all_ranks_name_the_one_that_cannot_start(void **state)
{
    world w;
    fault = BAD_SETTING;
    run_world(&w, RANKS, create_and_reduce);
    expect(&w, 1, -HK_INVALID, "rank 1 of 3: transport 'pigeon'");
    expect_others(&w, 1, -HK_BOOT, "bootstrap failed on rank 1 of 3: transport 'pigeon'");
    fault = NO_DESCRIPTORS;
    run_world(&w, RANKS, create_and_reduce);
    expect(&w, 1, -HK_SYSTEM, "rank 1 of 3: ");
    expect_others(&w, 1, -HK_BOOT, "bootstrap failed on rank 1 of 3: ");
}

static void different_settings_fail_on_all_ranks(void **state)
{
    fault = OTHER_SETTING;
    expect_job(RANKS, create_and_reduce, -HK_BOOT, "strict");
}

static void a_faulty_callback_is_reported(void **state)
{
    fault = WRONG_ORDER;
    expect_job(RANKS, create_and_reduce, -HK_BOOT, "block 0 from the all_gather callback");
    for (fault = FIRST_ROUND_FAILS; fault <= SECOND_ROUND_FAILS; fault++)
        expect_job(RANKS, create_and_reduce, -HK_BOOT, "callback failed with code 17");
}

static void arguments_are_checked(void **state)
{
    hk_comm *comm;
    assert_int_equal(hk_comm_create_oob(NULL, 2, 0, all_gather, NULL, NULL), HK_INVALID);
    assert_int_equal(hk_comm_create_oob(&comm, 2, 0, NULL, NULL, NULL), HK_INVALID);
    assert_string_equal(hk_last_error(NULL), "hk_comm_create_oob: all_gather is NULL");
    assert_int_equal(hk_comm_create_oob(&comm, 2, 2, all_gather, NULL, NULL), HK_INVALID);
    assert_non_null(strstr(hk_last_error(NULL), "rank 2 of 2 ranks"));
}

int main(void)
{
    pthread_barrierattr_t attributes;
    shared = map_shared(sizeof *shared);
    pthread_barrierattr_init(&attributes);
    pthread_barrierattr_setpshared(&attributes, PTHREAD_PROCESS_SHARED);
    pthread_barrier_init(&shared->barrier, &attributes, RANKS);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(ranks_join),
        cmocka_unit_test(all_ranks_name_the_one_that_cannot_start),
        cmocka_unit_test(different_settings_fail_on_all_ranks),
        cmocka_unit_test(a_faulty_callback_is_reported),
        cmocka_unit_test(arguments_are_checked),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
