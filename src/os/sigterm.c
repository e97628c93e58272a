/* SPDX-License-Identifier: Apache-2.0 */
#include "os/sigterm.h"

#include <signal.h>
#include <unistd.h>

static uint32_t *_Atomic watched;
static _Atomic pid_t owner; /* a forked child lacks the mapping */

static void on_sigterm(int number)
{
    if (!hki_sigterm_is_watched()) return; /* a newer handler has called its predecessor */
    uint32_t *mark = watched;
    if (mark && owner == getpid()) *mark = 1;
    signal(number, SIG_DFL);
    raise(number);
}

static bool has_handler(void (*handler)(int))
{
    struct sigaction current;
    return !sigaction(SIGTERM, NULL, &current) && current.sa_handler == handler;
}

bool hki_sigterm_is_watched(void) { return has_handler(on_sigterm); }

void hki_sigterm_watch(uint32_t *mark)
{
    watched = mark;
    owner = getpid();
    if (has_handler(SIG_DFL) && owner != 1) /* process 1 ignores it by default */
        sigaction(SIGTERM, &(struct sigaction){.sa_handler = on_sigterm}, NULL);
}

void hki_sigterm_forget(const uint32_t *mark)
{
    if (watched == mark) watched = NULL;
}
