/* SPDX-License-Identifier: Apache-2.0
 * Keeps a bootstrap connection open until a control link replaces it. Creation does not wait for
 * those links, and a process behind a firewall or a proxy may die before its own is up. */
#include "net/control/remote.h"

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

void hki_control_keep_bootstrap(hki_board *remote, uint32_t rank, int fd, hki_seal *seal)
{
    const hki_remote *c = hki_remote_of(remote);
    hki_remote_process *p = hki_remote_process_of(c, rank);
    const hki_link *l = hki_remote_link(c, rank);
    p->has_bootstrap = true;
    p->bootstrap_fd = fd;
    p->bootstrap_seal = seal;
    if ((l && l->state == HKI_UP) || !hki_tcp_has_spare_descriptors())
        hki_bootstrap_link_end(p, HKI_BOOTSTRAP_UNNEEDED, 0);
}

void hki_bootstrap_link_check(hki_remote_job *job, uint32_t process)
{
    hki_remote_process *p = &job->processes[process];
    uint8_t last[2] = {0};
    if (!p->has_bootstrap || !hki_sock_has_ended(p->bootstrap_fd)) return;
    if (hki_seal_read_any(p->bootstrap_seal, p->bootstrap_fd, last, sizeof last) != sizeof last)
        last[0] = 0;
    close_link(p);
    if (last[0] == HKI_BOOTSTRAP_UNNEEDED) return;
    if (last[0] == HKI_BOOTSTRAP_LEFT) return hki_job_set_state(job, process, HKI_PROCESS_LEFT);
    if (last[0] == HKI_BOOTSTRAP_EXITS)
        hki_remote_record_exit(job->tcp.tcp, job->peer[process].token, true, last[1]);
    job->has_broken = p->has_broken = true;
    p->broken_us = hki_now_us();
    p->redialed_us = 0;
}
