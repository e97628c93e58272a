/* SPDX-License-Identifier: Apache-2.0
 * Runs the cases of a cmocka group at the same time, each in a child process, for tests that mostly
 * sleep. The report is that of an ordinary group. The cases must not share descriptors or ports. */
#ifndef TEST_CONCURRENT_CASES_H
#define TEST_CONCURRENT_CASES_H

#include "test.h"

typedef struct forked_case {
    pid_t pid;
    FILE *output;
} forked_case;

static inline forked_case fork_case(const struct CMUnitTest *test)
{
    FILE *output = tmpfile();
    MUST(output);
    fflush(NULL);
    const pid_t pid = fork();
    MUST(pid >= 0);
    if (pid) return (forked_case){pid, output};
    dup2(fileno(output), STDOUT_FILENO);
    dup2(fileno(output), STDERR_FILENO);
    *unmatched_filter() = NULL; /* the parent checks it; the child's cmocka still applies it */
    exit(_cmocka_run_group_tests(test->name, test, 1, NULL, NULL));
}

/* Takes the child's verdict. Shows all its output if it failed, and else only reasons to skip. */
static inline void join_case(void **state)
{
    const forked_case *child = *state;
    const int code = exit_code(child->pid);
    bool skipped = false;
    char line[1024];
    MUST(fseek(child->output, 0, SEEK_SET) == 0);
    while (fgets(line, sizeof line, child->output)) {
        const bool is_skip = strncmp(line, "SKIP: ", strlen("SKIP: ")) == 0;
        if (code || is_skip) print_message("%s%s", code ? "    " : "", line);
        skipped |= is_skip;
    }
    if (code) fail_msg("the case's process ended with %d", code);
    if (skipped) skip();
}

/* Returns the number of cases that failed. */
static inline int run_concurrently(const struct CMUnitTest *cases, size_t count)
{
    forked_case children[count];
    struct CMUnitTest joins[count];
    for (size_t i = 0; i < count; i++) {
        children[i] = fork_case(&cases[i]);
        joins[i] = (struct CMUnitTest){.name = cases[i].name,
                                       .test_func = join_case,
                                       .initial_state = &children[i]};
    }
    const int failures = run_case_group("concurrent", joins, count, NULL, NULL);
    for (size_t i = 0; i < count; i++)
        fclose(children[i].output);
    return failures;
}

#endif
