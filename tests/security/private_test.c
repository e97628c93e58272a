/* SPDX-License-Identifier: Apache-2.0
 *
 * Somebody reads the network while ranks send a known text: with HOCKET_SECURITY=private he does
 * not find it. Without it he does, so he looks in the right place. Needs root, for a network of its
 * own where he can listen. */
#include "processes.h"

#include "os/os.h"
#include "secure/libcrypto.h"

#include <arpa/inet.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#define TEXT "the weights of the model"
enum { TIMES = 400, BYTES = TIMES * (int)(sizeof TEXT - 1) };

static int send_the_text(int rank, int ranks, int out)
{
    static char mine[BYTES], all[2 * BYTES];
    hk_comm *comm = join(out);
    for (int i = 0; i < TIMES; i++)
        memcpy(mine + i * (sizeof TEXT - 1), TEXT, sizeof TEXT - 1);
    if (hk_all_gather(mine, all, BYTES, HK_U8, comm, NULL, NULL)) return FAILED;
    const bool same = !memcmp(all, mine, BYTES) && !memcmp(all + BYTES, mine, BYTES);
    return hk_comm_destroy(comm) || !same ? FAILED : FINE;
}

/* Sees every packet of the loopback interface, which it sets up; -1: not here. */
static int listen_to_all(void)
{
    const int all = 0x0003; /* ETH_P_ALL */
    struct ifreq lo = {.ifr_name = "lo", .ifr_flags = IFF_UP};
    const int s = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    const bool up = s >= 0 && !ioctl(s, SIOCSIFFLAGS, &lo);
    hki_close(s);
    return up ? socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, htons(all)) : -1;
}

static bool overheard(const char *security)
{
    static char packet[1 << 17];
    world w;
    size_t packets = 0;
    bool found = false;
    const int wire = listen_to_all();
    assert_true(wire >= 0);
    setenv("HOCKET_SECURITY", security, 1);
    run_world(&w, 2, send_the_text);
    unsetenv("HOCKET_SECURITY");
    expect_all(&w, FINE, NULL);
    for (ssize_t n; (n = recv(wire, packet, sizeof packet, MSG_DONTWAIT)) > 0; packets++)
        found |= memmem(packet, (size_t)n, TEXT, sizeof TEXT - 1) != NULL;
    hki_close(wire);
    assert_true(packets);
    return found;
}

static void a_reader_of_the_network(void **state)
{
    SKIP_IF(!hki_crypto_load() || geteuid() || unshare(CLONE_NEWNET),
            "needs libcrypto, root and network namespaces");
    setenv("HOCKET_TRANSPORT", "tcp", 1);
    assert_true(overheard("default"));
    assert_false(overheard("private"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_reader_of_the_network)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
