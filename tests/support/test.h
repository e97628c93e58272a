/* SPDX-License-Identifier: Apache-2.0
 * cmocka with the headers that it needs, and helpers for any test. */
#ifndef TEST_TEST_H
#define TEST_TEST_H

#include "light.h"
#include "skip.h"

#include <dirent.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

/* An assertion for other threads and child processes, which must not longjmp into cmocka. */
#define MUST(x) ((x) ? (void)0 : (fprintf(stderr, "%s:%d: %s\n", __FILE__, __LINE__, #x), abort()))

/* Calls `run` on each of `count` items of `size` bytes, in a thread each, and joins them. */
static inline void run_in_threads(void *(*run)(void *), void *items, size_t size, int count)
{
    pthread_t threads[count];
    for (int i = 0; i < count; i++)
        MUST(!pthread_create(&threads[i], NULL, run, (char *)items + (size_t)i * size));
    for (int i = 0; i < count; i++)
        pthread_join(threads[i], NULL);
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

#endif
