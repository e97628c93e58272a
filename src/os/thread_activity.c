/* SPDX-License-Identifier: Apache-2.0 */
#include "os/thread_activity.h"

#include "os/os.h"

#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char for_socket[] = "waiting for a socket or pipe";

static const char *on_descriptor(unsigned long fd, const char *if_file)
{
    char target[16] = "";
    /* fstat could block as that thread does */
    (void)!readlink(HKI_PATH("/proc/self/fd/%lu", fd), target, sizeof target - 1);
    if (strstr(target, "/dev/pts/") || strstr(target, "/dev/tty"))
        return "waiting for the terminal";
    return *target == '/' ? if_file : for_socket;
}

const char *hki_thread_activity(int thread_id)
{
    long call = 0;
    unsigned long first = 0;
    const int fields = hki_file_scan(HKI_PATH("/proc/self/task/%d/syscall", thread_id), "%ld %lx",
                                     &call, &first);
    if (fields < 1) return fields ? "" : "computing"; /* the file says "running" */
    switch (call) {
#ifdef SYS_poll
    case SYS_pause:
        return "sleeping";
    case SYS_poll:
    case SYS_select:
    case SYS_epoll_wait:
#endif
    case SYS_ppoll:
    case SYS_pselect6:
    case SYS_epoll_pwait:
        return first ? for_socket : "sleeping";
    case SYS_nanosleep:
    case SYS_clock_nanosleep:
        return "sleeping";
    case SYS_recvfrom:
    case SYS_recvmsg:
    case SYS_sendto:
    case SYS_connect:
    case SYS_accept4:
        return for_socket;
    case SYS_read:
    case SYS_readv:
    case SYS_pread64:
        return on_descriptor(first, "reading a file");
    case SYS_write:
    case SYS_writev:
    case SYS_pwrite64:
    case SYS_fsync:
        return on_descriptor(first, "writing a file");
    case SYS_openat:
        return "opening a file";
    case SYS_flock:
    case SYS_fcntl:
        return "waiting for a file lock";
    case SYS_futex:
        return "waiting for a lock or thread";
    case SYS_wait4:
    case SYS_waitid:
        return "waiting for a child process";
    default:
        return "waiting in the kernel";
    }
}
