/* SPDX-License-Identifier: Apache-2.0
 * Starts the library's threads. */
#include "os/thread.h"

#include "os/os.h"

#include <dirent.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

#define THREAD_NAME "hocket-worker"

int hki_thread_start(pthread_t *thread, void *(*run)(void *), void *arg)
{
    sigset_t all, old;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    const int error = pthread_create(thread, NULL, run, arg);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    if (!error) pthread_setname_np(*thread, THREAD_NAME);
    return -error;
}

uint32_t hki_program_threads(void)
{
    DIR *folder = opendir("/proc/self/task");
    uint32_t threads = 0;
    if (!folder) return 0;
    for (const struct dirent *entry = readdir(folder); entry; entry = readdir(folder)) {
        char name[32] = "";
        if (*entry->d_name == '.') continue;
        hki_file_read(HKI_PATH("/proc/self/task/%.16s/comm", entry->d_name), name, sizeof name - 1,
                      &(hki_file_facts){0});
        threads += strcmp(name, THREAD_NAME "\n") != 0;
    }
    closedir(folder);
    return threads;
}

clockid_t hki_thread_clock(void)
{
    clockid_t clock = CLOCK_THREAD_CPUTIME_ID;
    pthread_getcpuclockid(pthread_self(), &clock);
    return clock;
}
