/* SPDX-License-Identifier: Apache-2.0 */
#include "os/exit_status.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum { STATE_FIELD = 3, EXIT_CODE_FIELD = 52 }; /* proc_pid_stat(5) */

int32_t hki_exit_status(int pid)
{
    char path[32], text[2048];
    snprintf(path, sizeof path, "/proc/%d/stat", pid);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return 0;
    const ssize_t n = read(fd, text, sizeof text - 1);
    close(fd);
    text[n > 0 ? n : 0] = 0;
    const char *at = strrchr(text, ')'); /* the command name may contain anything */
    if (!at || strncmp(at, ") Z", 3) != 0) return 0;
    for (int field = STATE_FIELD; at && field <= EXIT_CODE_FIELD; field++)
        at = strchr(at + 1, ' ');
    if (!at) return 0;
    const int status = (int)strtol(at, NULL, 10);
    return WIFSIGNALED(status) ? WTERMSIG(status) : -1 - WEXITSTATUS(status);
}
