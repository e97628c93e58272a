/* SPDX-License-Identifier: Apache-2.0
 * The connector against the acceptor, over socket pairs. */
#include "net/tcp/tcp_connector.h"

#include "net/tcp/tcp_acceptor.h"
#include "os/os.h"
#include "test.h"

static const uint8_t key[HKI_KEY] = {7};

static void release(hki_pending *p, bool keeps_fd) { hki_close(p->fd); }

/* Returns the dialer's socket. */
static int connect_to(hki_acceptor *acceptor, hki_pending **pending)
{
    int fd[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd), 0);
    *pending = hki_acceptor_add(acceptor, fd[1]);
    return fd[0];
}

static void handshake(hki_connector *c, const uint8_t listener_key[HKI_KEY], hki_connect_state end)
{
    const hki_connect_request request = {.hello = {1}, .key = key};
    hki_acceptor *acceptor = hki_acceptor_new(1, release, NULL);
    hki_noise_keys keys;
    hki_pending *p;
    const int fd = connect_to(acceptor, &p);
    for (int i = 0; i < 2; i++)
        assert_int_equal(hki_connector_advance(c, fd, &request, &keys), HKI_CONNECT_AUTHENTICATING);
    assert_int_equal(hki_pending_read(p, HKI_NOISE_1), HKI_READ_ALL);
    if (!hki_pending_answer(p, listener_key, 9)) hki_pending_remove(p, false);
    assert_int_equal(hki_connector_advance(c, fd, &request, &keys), end);
    assert_null(c->slot);
    if (end == HKI_CONNECT_DONE) {
        assert_int_equal(hki_pending_confirm(p), HKI_READ_ALL);
        assert_memory_equal(keys.out, p->keys->in, HKI_KEY);
        assert_int_equal(*c->payload, 9);
    }
    hki_acceptor_free(acceptor);
    hki_close(fd);
}

static void a_connector_can_be_used_again(void **state)
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    hki_connector c = {0};
    handshake(&c, key, HKI_CONNECT_DONE);
    handshake(&c, (uint8_t[HKI_KEY]){8}, HKI_CONNECT_REJECTED);
    assert_false(c.answered);
    handshake(&c, key, HKI_CONNECT_DONE);
}

static void handshakes_may_outnumber_the_shared_slots(void **state)
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    static hki_connector waiting[1030];
    const hki_connect_request request = {.key = key};
    hki_acceptor *acceptor = hki_acceptor_new(1, release, NULL);
    for (size_t i = 0; i < HKI_COUNT(waiting); i++) {
        const int fd = connect_to(acceptor, &(hki_pending *){NULL});
        assert_int_equal(hki_connector_advance(&waiting[i], fd, &request, NULL),
                         HKI_CONNECT_AUTHENTICATING);
        hki_close(fd);
    }
    handshake(&(hki_connector){0}, key, HKI_CONNECT_DONE);
    const void *first = waiting[0].slot;
    for (size_t i = 0; i < HKI_COUNT(waiting); i++)
        hki_connector_cancel(&waiting[i]);
    const int fd = connect_to(acceptor, &(hki_pending *){NULL});
    hki_connector_advance(waiting, fd, &request, NULL);
    assert_ptr_equal(waiting[0].slot, first);
    hki_connector_cancel(waiting);
    hki_close(fd);
    hki_acceptor_free(acceptor);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_connector_can_be_used_again),
        cmocka_unit_test(handshakes_may_outnumber_the_shared_slots),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
