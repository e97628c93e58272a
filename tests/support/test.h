/* SPDX-License-Identifier: Apache-2.0
 * cmocka with the common system headers, and helpers for any test. */
#ifndef TEST_TEST_H
#define TEST_TEST_H

#include <dirent.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#include "case_filter.h"
#include "must.h"
#include "sample.h"

/* Skips a cmocka test with a reason, which `make check` prints in its summary.
 * Only for something that the machine or the build lacks, never for a failure of hocket. */
#define SKIP_IF(condition, reason)                                                                 \
    do {                                                                                           \
        if (condition) {                                                                           \
            print_message("SKIP: %s\n", reason);                                                   \
            skip();                                                                                \
        }                                                                                          \
    } while (0)

/* How often a test repeats what depends on chance. ROUNDS=1000 build/tests/NAME_test repeats it
 * more often. */
static inline int rounds(int usual)
{
    const char *given = getenv("ROUNDS");
    const int n = given ? atoi(given) : 0;
    return n > 0 ? n : usual;
}

/* Returns the transport with which a test covers the path between hosts. */
static inline const char *test_network(void)
{
    const char *given = getenv("HOCKET_TEST_NETWORK");
    return given ? given : "tcp";
}

/* Calls `run` on each of `count` items of `size` bytes, in a thread each, and joins them. */
static inline void run_in_threads(void *(*run)(void *), void *items, size_t size, int count)
{
    pthread_t threads[count];
    for (int i = 0; i < count; i++)
        MUST(!pthread_create(&threads[i], NULL, run, (char *)items + (size_t)i * size));
    for (int i = 0; i < count; i++)
        pthread_join(threads[i], NULL);
}

/* Waits for a child. Returns its exit code, or minus the signal that ended it. */
static inline int exit_code(pid_t child)
{
    int status;
    MUST(waitpid(child, &status, 0) == child);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
}

/* Returns zeroed memory that later children share with the caller. */
static inline void *map_shared(size_t bytes)
{
    const int flags = MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE;
    void *at = mmap(NULL, bytes, PROT_READ | PROT_WRITE, flags, -1, 0);
    MUST(at != MAP_FAILED);
    return at;
}

static inline void close_pair(const int fd[2])
{
    close(fd[0]);
    close(fd[1]);
}

/* Returns a field of /proc/self/status, in KiB. */
static inline long memory_kib(const char *field)
{
    char line[200];
    long kib = -1;
    FILE *f = fopen("/proc/self/status", "r");
    MUST(f);
    while (fgets(line, sizeof line, f))
        if (!strncmp(line, field, strlen(field))) kib = strtol(line + strlen(field), NULL, 10);
    fclose(f);
    return kib;
}

static inline unsigned open_descriptors(void)
{
    unsigned count = 0;
    DIR *folder = opendir("/proc/self/fd");
    MUST(folder);
    while (readdir(folder))
        count++;
    closedir(folder);
    return count;
}

/* Runs a shell command, and stores its output in text[cap]. Returns its exit code, or 128. */
static inline int run_shell(const char *command, char *text, size_t cap)
{
    FILE *output = popen(command, "r");
    assert_non_null(output);
    text[fread(text, 1, cap - 1, output)] = 0;
    const int status = pclose(output);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128;
}

#endif
