/* SPDX-License-Identifier: Apache-2.0
 * What a PMI-1 socket holds when a program starts. The input is tried as all of it, and as the
 * value in a reply that is otherwise right. */
#include "bootstrap/launchers/pmi.h"
#include "os/os.h"
#include "target.h"

static const char before[] = "cmd=get_result rc=0 value=", after[] = "\ncmd=finalize_ack\n";

static void answer(const uint8_t *data, size_t size, bool place)
{
    hki_rendezvous_address address;
    char text[HKI_RENDEZVOUS_TEXT] = "", value[HKI_PMI_VALUE_BYTES] = "";
    int fd[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, fd)) return;
    if (place) hki_sock_write(fd[1], before, sizeof before - 1);
    hki_sock_write(fd[1], data, size);
    if (place) hki_sock_write(fd[1], after, sizeof after - 1);
    shutdown(fd[1], SHUT_WR);
    bool good = hki_pmi_broadcast(fd[0], 1, value, UINT64_MAX, text) == HKI_PMI_OK;
    if (good != !*text || !memchr(text, 0, sizeof text)) abort();
    good = good && hki_pmi_decode(value, &address);
    if (good && (!address.port || address.ips < 1 || address.ips > HKI_RENDEZVOUS_IPS)) abort();
    for (int i = 0; good && i < address.ips; i++)
        if (!memchr(address.ip[i], 0, sizeof address.ip[i])) abort();
    hki_close(fd[0]);
    hki_close(fd[1]);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (!size) return 0;
    answer(data, size, false);
    answer(data, size, true);
    return 0;
}
