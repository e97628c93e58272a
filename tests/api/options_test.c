/* SPDX-License-Identifier: Apache-2.0
 * hk_options of every size, in sends, receives and collectives. */
#include "members.h"

#include "comm/comm.h"

static void count_call(void *calls, hk_status status) { *(atomic_int *)calls += !status; }

static void receive_in_reverse(member *s, size_t size)
{
    int values[2] = {s->rank ? 0 : 111, s->rank ? 0 : 222};
    int source = -1;
    atomic_int calls = 0;
    hk_request *requests[2];
    for (int k = 0; k < 2; k++) {
        const int i = s->rank ? 1 - k : k;
        const hk_options o = {.size = size,
                              .tag = 1 + i,
                              .source = &source,
                              .done = count_call,
                              .done_arg = &calls};
        OK(s, s->rank ? hk_recv(&values[i], 1, HK_I32, 0, s->comm, &o, &requests[k])
                      : hk_send(&values[i], 1, HK_I32, 1, s->comm, &o, &requests[k]));
    }
    OK(s, hk_wait_all(requests, 2));
    CHECK(s, values[0] == 111 && values[1] == 222 && calls == 2 && source == s->rank - 1);
}

static void any_size(member *s)
{
    static const size_t sizes[] = {0, sizeof(void *), offsetof(hk_options, residual),
                                   sizeof(hk_options), SIZE_MAX};
    for (size_t k = 0; k < HKI_COUNT(sizes); k++)
        receive_in_reverse(s, sizes[k]);
}

static void short_struct(member *s)
{
    int value = s->rank ? 0 : 5;
    hk_options o;
    memset(&o, 0xff, sizeof o);
    o.size = offsetof(hk_options, tag);
    o.timeout_us = 0;
    o.algorithm = NULL;
    OK(s, s->rank ? hk_recv(&value, 1, HK_I32, 0, s->comm, NULL, NULL)
                  : hk_send(&value, 1, HK_I32, 1, s->comm, &o, NULL));
    OK(s, hk_all_reduce(&value, &value, 1, HK_I32, HK_SUM, s->comm, &o, NULL));
    CHECK(s, value == 10);
}

static void invalid_fields(member *s)
{
    hk_options o = HK_OPTIONS_INIT;
    o.priority = 1;
    CHECK(s, hk_send(NULL, 0, HK_U8, !s->rank, s->comm, &o, NULL) == HK_UNSUPPORTED);
    CHECK(s, hk_barrier(s->comm, &o, NULL) == HK_UNSUPPORTED);
    o.priority = 0;
    o.after_count = 1;
    CHECK(s, hk_recv(NULL, 0, HK_U8, !s->rank, s->comm, &o, NULL) == HK_INVALID);
    CHECK(s, hk_barrier(s->comm, &o, NULL) == HK_INVALID);
    CHECK(s, strstr(hk_last_error(s->comm), "options.after[0]"));
    OK(s, hk_barrier(s->comm, NULL, NULL));
}

static void defaults(member *s)
{
    const hk_options o = HK_OPTIONS_INIT;
    int values[7] = {1};
    OK(s, hk_all_reduce(values, values, 7, HK_I32, HK_SUM, s->comm, &o, NULL));
    CHECK(s, values[0] == 2 && s->comm->memo[HKI_ALL_REDUCE].count == 7);
}

static void any_source_times_out(member *s)
{
    const hk_options o = {.timeout_us = 1000};
    CHECK(s, hk_recv(NULL, 0, HK_U8, HK_ANY_SOURCE, s->comm, &o, NULL) == HK_TIMEOUT);
    CHECK(s, strstr(hk_last_error(s->comm), " s for a message. A receive needs"));
}

CASE(a_timeout_from_any_source_names_no_rank, any_source_times_out, 1)
CASE(sends_honor_options_of_any_size, any_size, 2)
CASE(fields_beyond_the_size_are_ignored, short_struct, 2)
CASE(all_calls_reject_invalid_fields, invalid_fields, 2)
CASE(default_options_take_the_fast_path, defaults, 2)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_timeout_from_any_source_names_no_rank),
        cmocka_unit_test(sends_honor_options_of_any_size),
        cmocka_unit_test(fields_beyond_the_size_are_ignored),
        cmocka_unit_test(all_calls_reject_invalid_fields),
        cmocka_unit_test(default_options_take_the_fast_path),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
