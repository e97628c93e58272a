/* SPDX-License-Identifier: Apache-2.0 */
#include "os/process.h"

#include "os/os.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#ifndef SYS_pidfd_open /* headers before Linux 5.3 */
#define SYS_pidfd_open 434
#endif

int hki_process_read(int pid, uint64_t at, void *to, size_t bytes, uint64_t mark_at, uint64_t *mark)
{
    const struct iovec here[] = {{to, bytes}, {mark, sizeof *mark}},
                       there[] = {{(void *)(uintptr_t)at, bytes},
                                  {(void *)(uintptr_t)mark_at, sizeof *mark}};
    const ssize_t n = process_vm_readv(pid, here, 2, there, 2, 0);
    if (n < 0) return -errno;
    return (size_t)n == bytes + sizeof *mark ? 0 : -EFAULT;
}

enum { STAT_BYTES = 2048, STATE_FIELD = 3, EXIT_CODE_FIELD = 52 }; /* proc_pid_stat(5) */

/* Reads "77 (name) T ..." and returns it from the state on, or "". The name may contain anything,
 * also parentheses. */
static const char *read_stat(int pid, char text[STAT_BYTES])
{
    const ssize_t n = hki_file_read(HKI_PATH("/proc/%d/stat", pid), text, STAT_BYTES - 1,
                                    &(hki_file_facts){0});
    text[n > 0 ? n : 0] = 0;
    const char *end = strrchr(text, ')');
    return end && end[1] == ' ' ? end + 2 : "";
}

hki_process_facts hki_process_facts_of(int pid)
{
    char text[STAT_BYTES], *at;
    const char *state = read_stat(pid, text), *name = strchr(text, '(');
    hki_process_facts facts = {.is_stopped = *state == 'T' || *state == 't'};
    if (!*state || !name) return facts;
    snprintf(facts.name, sizeof facts.name, "%.*s", (int)(state - name) - 3, name + 1);
    facts.parent = (int)strtol(state + 1, &at, 10);
    facts.group = (int)strtol(at, NULL, 10);
    return facts;
}

bool hki_process_stopped(int pid) { return hki_process_facts_of(pid).is_stopped; }

static int32_t from_wait_status(int status)
{
    return WIFSIGNALED(status) ? WTERMSIG(status) : -1 - WEXITSTATUS(status);
}

int32_t hki_exit_status(int pid)
{
    char text[STAT_BYTES];
    const char *at = read_stat(pid, text);
    if (*at != 'Z') return 0;
    for (int field = STATE_FIELD; at && field < EXIT_CODE_FIELD; field++)
        at = strchr(at + 1, ' ');
    if (!at) return 0;
    return from_wait_status((int)strtol(at, NULL, 10));
}

bool hki_process_ended(int pid)
{
    const int fd = hki_pidfd_open(pid);
    if (fd < 0) return fd == -ESRCH;
    const bool ended = hki_poll_fd(fd, false, 0);
    close(fd);
    return ended;
}

int hki_parent_death_signal(void)
{
    int number = 0;
    return prctl(PR_GET_PDEATHSIG, &number) ? 0 : number;
}

int hki_pidfd_open(int pid)
{
    hki_reserve_stdio();
    const int fd = (int)syscall(SYS_pidfd_open, pid, 0);
    return fd < 0 ? -errno : fd;
}

/* Uses PIDFD_GET_INFO with PIDFD_INFO_EXIT, which older headers lack. */
static int32_t reaped_status(int pidfd)
{
    const uint64_t has_status = 1 << 3;
    struct {
        uint64_t mask;
        uint32_t ids[13];
        int32_t status;
    } info = {.mask = has_status};
    const bool is_known = !ioctl(pidfd, _IOWR(0xFF, 11, info), &info) && info.mask & has_status;
    return is_known ? from_wait_status(info.status) : 0;
}

int32_t hki_pidfd_exit_status(int pidfd, int pid)
{
    int32_t status = reaped_status(pidfd);
    if (!status) status = hki_exit_status(pid);
    return status ? status : reaped_status(pidfd); /* it may have been reaped meanwhile */
}

void hki_shorten_time_slice(void)
{
    struct { /* the first version of sched_attr, which older C libraries lack */
        uint32_t size, policy;
        uint64_t flags;
        int32_t nice;
        uint32_t priority;
        uint64_t runtime_ns, deadline_ns, period_ns;
    } attr = {0};
    if (syscall(SYS_sched_getattr, 0, &attr, sizeof attr, 0) || attr.policy != SCHED_OTHER) return;
    attr.runtime_ns = 100000; /* the least */
    syscall(SYS_sched_setattr, 0, &attr, 0);
}
