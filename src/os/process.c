/* SPDX-License-Identifier: Apache-2.0 */
#include "os/process.h"

#include "os/os.h"

#include <errno.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

int hki_process_read(int pid, uint64_t at, void *to, size_t bytes, uint64_t mark_at, uint64_t *mark)
{
    const struct iovec here[] = {{to, bytes}, {mark, sizeof *mark}},
                       there[] = {{(void *)(uintptr_t)at, bytes},
                                  {(void *)(uintptr_t)mark_at, sizeof *mark}};
    const ssize_t n = process_vm_readv(pid, here, 2, there, 2, 0);
    if (n < 0) return -errno;
    return (size_t)n == bytes + sizeof *mark ? 0 : -EFAULT;
}

int32_t hki_from_wait_status(int status)
{
    return WIFSIGNALED(status) ? WTERMSIG(status) : -1 - WEXITSTATUS(status);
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
    return is_known ? hki_from_wait_status(info.status) : 0;
}

int32_t hki_pidfd_exit_status(int pidfd, int pid)
{
    int32_t status = reaped_status(pidfd);
    if (!status) status = hki_exit_status(pid);
    return status ? status : reaped_status(pidfd); /* it may have been reaped meanwhile */
}
