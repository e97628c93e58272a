/* SPDX-License-Identifier: Apache-2.0
 * Makes a test program fail if its case filter selects no case; cmocka would report success.
 * Wraps cmocka's own calls, so that no program can omit the check. Included by test.h. */
#ifndef TEST_CASE_FILTER_H
#define TEST_CASE_FILTER_H

#include <fnmatch.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

/* The filter, until it has matched a case. */
static inline const char **unmatched_filter(void)
{
    static const char *pattern;
    return &pattern;
}

/* Runs at exit, because a program may have several groups of cases. */
static inline void fail_if_filter_is_unmatched(void)
{
    if (!*unmatched_filter()) return;
    fflush(stdout);
    fprintf(stderr, "FAIL: no test case matches '%s'\n", *unmatched_filter());
    _exit(2);
}

static inline void set_case_filter(const char *pattern)
{
    *unmatched_filter() = pattern;
    atexit(fail_if_filter_is_unmatched);
    cmocka_set_test_filter(pattern);
}

static inline int run_case_group(const char *name, const struct CMUnitTest *cases, size_t count,
                                 CMFixtureFunction setup, CMFixtureFunction teardown)
{
    const char *pattern = *unmatched_filter();
    /* Unlike fnmatch, cmocka has only the wildcards * and ?. */
    for (size_t i = 0; pattern && !strchr(pattern, '[') && i < count; i++)
        if (fnmatch(pattern, cases[i].name, FNM_NOESCAPE) == 0) *unmatched_filter() = NULL;
    return _cmocka_run_group_tests(name, cases, count, setup, teardown);
}

#define cmocka_set_test_filter set_case_filter
#undef cmocka_run_group_tests
#define cmocka_run_group_tests(cases, setup, teardown)                                             \
    run_case_group(#cases, cases, sizeof(cases) / sizeof *(cases), setup, teardown)

#endif
