/* SPDX-License-Identifier: Apache-2.0
 * A rank or its bootstrap root pauses before the rank has joined, for longer than the root keeps
 * such a connection. All cases run at once, so the test takes one pause. */
#include "bootstrap/launchers/identity.h"
#include "bootstrap/stream.h"
#include "os/os.h"
#include "test.h"

enum { PAUSE_US = 5600000, TIMEOUT_US = 30000000 };
enum { LOCAL, TCP_PLAIN, TCP_NO_SECRET, TCP_SECRET, TRANSPORTS };
/* Points 0 to 2 are the rank's waits: for the connection, the authentication and the identity. */
enum { BEFORE_JOIN = 3, IN_ROOT, POINTS, CASES = 2 * TRANSPORTS * POINTS };

static bool pause_at_zero(void *countdown)
{
    if ((*(int *)countdown)-- == 0) usleep(PAUSE_US);
    return false;
}

static _Noreturn void run_rank(hki_rendezvous_address *address, const int listening[2],
                               uint8_t rank, int point)
{
    char text[HKI_RENDEZVOUS_TEXT] = "";
    uint8_t all[2] = {0};
    int error = 0, countdown = -1;
    if (rank && point < BEFORE_JOIN) countdown = point;
    if (!rank && point == IN_ROOT) countdown = 1;
    const hki_idle idle = {.call = pause_at_zero, .arg = &countdown};
    const uint64_t deadline_us = hki_now_us() + TIMEOUT_US;
    hki_rendezvous *rendezvous = NULL;
    if (rank)
        rendezvous = hki_rendezvous_join(address, 2, 1, idle, deadline_us, &error, text);
    else
        rendezvous = hki_rendezvous_host(listening, address, 2, 0, idle);
    if (rank && point == BEFORE_JOIN) usleep(PAUSE_US);
    if (rendezvous && !hki_rendezvous_all_gather(rendezvous, &rank, all, 1, deadline_us, text))
        _exit(all[1] != 1);
    fprintf(stderr, "rank %u, point %d: %s\n", rank, point, text);
    _exit(1);
}

static void start_case(int transport, int point, bool with_identity)
{
    static const uint8_t identity[HKI_IDENTITY_BYTES];
    const bool secret = transport == TCP_SECRET;
    hki_proof proof = {.security = secret ? HKI_DEFAULT : HKI_SECURITY_OFF,
                       .has_crypto = transport != TCP_PLAIN,
                       .file = secret ? HKI_USER_SECRET : HKI_NO_SECRET,
                       .known = secret};
    hki_proof dialer = proof;
    hki_rendezvous_address address = {.host = "127.0.0.1"};
    int listening[2] = {-1, -1};
    if (transport == LOCAL)
        assert_int_equal(hki_rendezvous_listen_new(&address, true, listening), 0);
    else
        listening[1] = hki_tcp_listen(address.host, &address.port, 8);
    address.identity = with_identity ? identity : NULL;
    address.proof = &proof;
    if (!fork()) run_rank(&address, listening, 0, point);
    close_pair(listening);
    dialer.known = true; /* otherwise it does not use TCP on the loopback interface */
    address.proof = &dialer;
    if (!fork()) run_rank(&address, NULL, 1, point);
}

static void a_paused_rank_still_joins(void **state)
{
    int succeeded = 0;
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    for (int i = 0; i < CASES; i++)
        start_case(i % TRANSPORTS, i / TRANSPORTS % POINTS, i >= CASES / 2);
    for (int status = 0; wait(&status) > 0;)
        succeeded += status == 0;
    assert_int_equal(succeeded, 2 * CASES);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_paused_rank_still_joins)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
