/* SPDX-License-Identifier: Apache-2.0
 * The dialer against the acceptor, over socket pairs. */
#include "net/tcp/tcp_dialer.h"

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

static void handshake(hki_dialer *c, const uint8_t listener_key[HKI_KEY], hki_connect_state end)
{
    const hki_connect_request request = {.hello = {1}, .key = key};
    hki_acceptor *acceptor = hki_acceptor_new(1, release, NULL);
    hki_seal *seal = NULL;
    hki_pending *p;
    const int fd = hki_dialer_adopt(c, connect_to(acceptor, &p));
    for (int i = 0; i < 2; i++)
        assert_int_equal(hki_dialer_advance(c, fd, &request, &seal), HKI_CONNECT_AUTHENTICATING);
    assert_int_equal(hki_pending_read(p, HKI_NOISE_1), HKI_READ_ALL);
    if (!hki_pending_answer(p, listener_key, 9)) hki_pending_remove(p, false);
    assert_int_equal(hki_dialer_advance(c, fd, &request, &seal), end);
    assert_null(c->slot);
    if (end == HKI_CONNECT_DONE) {
        assert_int_equal(hki_pending_confirm(p), HKI_READ_ALL);
        char text[4];
        hki_seal *other = hki_seal_new_small(p->keys);
        assert_int_equal(hki_seal_write2(seal, fd, "key", 4, NULL, 0), 4);
        assert_int_equal(hki_seal_read(other, p->fd, text, 4), 4);
        assert_string_equal(text, "key");
        hki_seal_free(other);
        hki_seal_free(seal);
        assert_int_equal(*c->payload, 9);
    }
    hki_acceptor_free(acceptor);
    hki_close(fd);
}

static void a_dialer_can_be_used_again(void **state)
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    hki_dialer c = {0};
    handshake(&c, key, HKI_CONNECT_DONE);
    handshake(&c, (uint8_t[HKI_KEY]){8}, HKI_CONNECT_REJECTED);
    assert_false(c.answered);
    handshake(&c, key, HKI_CONNECT_DONE);
}

static void handshakes_may_outnumber_the_shared_slots(void **state)
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    static hki_dialer waiting[1030];
    const hki_connect_request request = {.key = key};
    hki_acceptor *acceptor = hki_acceptor_new(1, release, NULL);
    for (size_t i = 0; i < HKI_COUNT(waiting); i++) {
        const int fd = connect_to(acceptor, &(hki_pending *){NULL});
        assert_int_equal(hki_dialer_advance(&waiting[i], fd, &request, NULL),
                         HKI_CONNECT_AUTHENTICATING);
        hki_close(fd);
    }
    handshake(&(hki_dialer){0}, key, HKI_CONNECT_DONE);
    const void *first = waiting[0].slot;
    for (size_t i = 0; i < HKI_COUNT(waiting); i++)
        hki_dialer_cancel(&waiting[i]);
    const int fd = connect_to(acceptor, &(hki_pending *){NULL});
    hki_dialer_advance(waiting, fd, &request, NULL);
    assert_ptr_equal(waiting[0].slot, first);
    hki_dialer_cancel(waiting);
    hki_close(fd);
    hki_acceptor_free(acceptor);
}

static void addresses_take_turns_with_longer_timeouts(void **state)
{
    const hki_address_list list = {{"bad", "worse"}, 2, 1};
    hki_dialer d = {.connect_us = HKI_FIRST_CONNECT_US};
    for (uint32_t i = 0; i < 10; i++) {
        assert_int_equal(hki_dialer_next(&d, &list), -EINVAL);
        assert_int_equal(d.current, i % 2);
        assert_int_equal(hki_dialer_deadline_us(&d) - d.since_us,
                         hki_min(HKI_FIRST_CONNECT_US << i / 2, HKI_CONNECT_US));
    }
    hki_dialer_next(&d, &list);
    hki_dialer_record_error(&d, ETIMEDOUT);
    assert_int_equal(d.first_error, EINVAL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_dialer_can_be_used_again),
        cmocka_unit_test(addresses_take_turns_with_longer_timeouts),
        cmocka_unit_test(handshakes_may_outnumber_the_shared_slots),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
