/* SPDX-License-Identifier: Apache-2.0
 * Keeps a bootstrap connection open until a control link replaces it. Creation does not wait for
 * those links, and a process behind a firewall or a proxy may die before its own is up.
 *
 * Its last two bytes give the reason (1 no longer needed, 2 left the job, 3 exits) and an exit
 * code. Any other end counts as a break. */
#include "control/remote.h"

#include "os/os.h"

static void close_link(hki_remote_process *p)
{
    hki_close(p->bootstrap_fd);
    hki_seal_free(p->bootstrap_seal);
    p->has_bootstrap = false;
}

void hki_bootstrap_link_end(hki_remote_process *p, hki_bootstrap_end reason, uint8_t exit_code)
{
    const uint8_t last[2] = {(uint8_t)reason, exit_code};
    if (!p->has_bootstrap) return;
    if (p->bootstrap_seal)
        hki_seal_write2(p->bootstrap_seal, p->bootstrap_fd, last, sizeof last, NULL, 0);
    else
        hki_sock_write(p->bootstrap_fd, last, sizeof last);
    close_link(p);
}

hki_bootstrap_end hki_bootstrap_link_read(hki_remote_process *p, uint8_t *exit_code)
{
    uint8_t last[2] = {0};
    if (!p->has_bootstrap || !hki_sock_has_ended(p->bootstrap_fd)) return HKI_BOOTSTRAP_UNNEEDED;
    const ssize_t n = hki_seal_read_any(p->bootstrap_seal, p->bootstrap_fd, last, sizeof last);
    close_link(p);
    *exit_code = last[1];
    return n == sizeof last && last[0] <= HKI_BOOTSTRAP_EXITS ? (hki_bootstrap_end)last[0]
                                                              : HKI_BOOTSTRAP_BROKEN;
}
