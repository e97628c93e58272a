/* SPDX-License-Identifier: Apache-2.0
 * What goes in at one end comes out at the other, and nothing else does, whatever somebody on the
 * way does to it. */
#include "net/tcp/tcp_seal.h"
#include "test.h"

#include "engine/workers.h"
#include "os/os.h"
#include "secure/libcrypto.h"

#include <errno.h>

enum { MOST = 1300000, WIRE = 2 * MOST };

static uint8_t sent[MOST], got[MOST], wire[WIRE];

typedef struct ends {
    int fd[2]; /* of the sender and the receiver */
    hki_seal *seal[2];
} ends;

static int prepare(void **state)
{
    hki_random(sent, sizeof sent);
    return 0;
}

static ends open_ends(hki_cipher of)
{
    hki_noise_keys a, b;
    ends e;
    hki_random(&a, sizeof a);
    memcpy(b.in, a.out, HKI_KEY);
    memcpy(b.out, a.in, HKI_KEY);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, e.fd), 0);
    e.seal[0] = hki_seal_new(of, &a);
    e.seal[1] = hki_seal_new(of, &b);
    return e;
}

static void close_ends(ends *e)
{
    for (int k = 0; k < 2; k++) {
        hki_close(e->fd[k]);
        hki_seal_free(e->seal[k]);
    }
}

/* Both ends move in turn, as the socket has little room. */
static void carry(ends *e, size_t n, size_t piece)
{
    size_t out = 0, in = 0;
    memset(got, 0, n);
    while (in < n) {
        hki_seal_flush(e->seal[0], e->fd[0]);
        if (out < n) {
            const size_t head = hki_min(n - out, 64);
            const ssize_t r = hki_seal_write2(e->seal[0], e->fd[0], sent + out, head,
                                              sent + out + head, n - out - head);
            assert_true(r >= 0);
            out += (size_t)r;
        }
        const ssize_t r = hki_seal_read(e->seal[1], e->fd[1], got + in, hki_min(piece, n - in));
        assert_true(r >= 0);
        in += (size_t)r;
    }
    assert_memory_equal(got, sent, n);
    assert_false(hki_seal_unsent(e->seal[0]) || hki_seal_unread(e->seal[1]));
}

static void all_ciphers(void (*run)(hki_cipher))
{
    SKIP_IF(!hki_crypto_load(), "needs libcrypto");
    for (hki_cipher cipher = HKI_OCB; cipher <= HKI_CHACHA; cipher++)
        run(cipher);
}

static void carry_all(hki_cipher of)
{
    static const size_t sizes[] = {1,     8,      64,     65,     4097,   16448,  16449,
                                   20481, 131071, 131072, 131073, 131136, 131137, MOST};
    ends e = open_ends(of);
    for (size_t k = 0; k < HKI_COUNT(sizes); k++) {
        carry(&e, sizes[k], MOST);
        carry(&e, sizes[k], 1000);
    }
    close_ends(&e);
}

static void what_goes_in_comes_out(void **state) { all_ciphers(carry_all); }

static hki_workers workers;
static const hki_worker_pair pair = {hki_workers_run_pair, &workers};

/* Either end may have a second thread. The key changes in the middle of a batch. */
static void carry_with_workers(hki_cipher of)
{
    static const size_t sizes[] = {100, 262143, 262144 + 64, 524288 + 64, 524289 + 64, MOST};
    for (int which = 1; which <= 3; which++) {
        ends e = open_ends(of);
        e.seal[0]->out.records = e.seal[1]->in.records = HKI_RECORDS_PER_KEY - 30;
        carry(&e, 5000, 1000);
        if (which & 1) hki_seal_use_workers(e.seal[0], true, &pair);
        if (which & 2) hki_seal_use_workers(e.seal[1], false, &pair);
        for (size_t k = 0; k < HKI_COUNT(sizes); k++) {
            carry(&e, sizes[k], MOST);
            carry(&e, sizes[k], 300001);
        }
        close_ends(&e);
    }
    assert_int_equal(workers.started, 1);
    hki_workers_stop(&workers);
    memset(&workers, 0, sizeof workers);
}

static void a_second_thread_changes_no_byte(void **state) { all_ciphers(carry_with_workers); }

/* The same call takes the last records and meets the error. */
static void end_a_batch(hki_cipher of)
{
    for (int is_changed = 0; is_changed < 2; is_changed++) {
        ends e = open_ends(of);
        hki_seal_use_workers(e.seal[1], false, &pair);
        assert_int_equal(hki_seal_write2(e.seal[0], e.fd[0], sent, 100, NULL, 0), 100);
        if (is_changed) e.seal[0]->out.has_nonce = false; /* skips one */
        assert_int_equal(hki_seal_write2(e.seal[0], e.fd[0], sent + 100, 100, NULL, 0), 100);
        shutdown(e.fd[0], SHUT_WR);
        assert_int_equal(hki_seal_read(e.seal[1], e.fd[1], got, MOST), is_changed ? -EBADMSG : 200);
        if (!is_changed) assert_int_equal(hki_seal_read(e.seal[1], e.fd[1], got, MOST), -EPIPE);
        close_ends(&e);
    }
    hki_workers_stop(&workers);
    memset(&workers, 0, sizeof workers);
}

static void a_second_thread_hides_no_error(void **state) { all_ciphers(end_a_batch); }

/* ---- Somebody on the way */

/* Three records of 100 bytes each as they travel; returns the bytes of one. */
static size_t record_three(ends *e)
{
    for (size_t k = 0; k < 3; k++)
        assert_int_equal(hki_seal_write2(e->seal[0], e->fd[0], sent + 100 * k, 100, NULL, 0), 100);
    const ssize_t n = hki_sock_read(e->fd[1], wire, sizeof wire);
    assert_true(n > 300 && n % 3 == 0);
    return (size_t)n / 3;
}

/* How much of what was sent arrives before the receiver notices; nothing else may. */
static size_t arrives(ends *e, size_t n)
{
    size_t in = 0;
    ssize_t r;
    assert_int_equal(hki_sock_write(e->fd[0], wire, n), n);
    while ((r = hki_seal_read(e->seal[1], e->fd[1], got + in, MOST - in)) > 0)
        in += (size_t)r;
    assert_true(r == 0 || r == -EBADMSG);
    assert_memory_equal(got, sent, in);
    return in;
}

static void change_each_byte(hki_cipher of)
{
    size_t record = 1;
    for (size_t at = 0; at < record; at++) {
        ends e = open_ends(of);
        record = record_three(&e);
        wire[record + at] ^= (uint8_t)(1 + at % 255);
        assert_int_equal(arrives(&e, 3 * record), 100);
        close_ends(&e);
    }
}

static void a_changed_byte_is_noticed(void **state) { all_ciphers(change_each_byte); }

static void exchange_records(hki_cipher of)
{
    static const int orders[][3] = {{0, 2, 1}, {0, 0, 1}, {1, 0, 2}, {0, 2, 2}};
    static const size_t whole[] = {100, 100, 0, 100};
    uint8_t copy[3 * 200];
    for (size_t k = 0; k < HKI_COUNT(orders); k++) {
        ends e = open_ends(of);
        const size_t record = record_three(&e);
        assert_true(3 * record <= sizeof copy);
        memcpy(copy, wire, 3 * record);
        for (size_t i = 0; i < 3; i++)
            memcpy(wire + i * record, copy + (size_t)orders[k][i] * record, record);
        assert_int_equal(arrives(&e, 3 * record), whole[k]);
        close_ends(&e);
    }
}

static void a_record_has_one_place(void **state) { all_ciphers(exchange_records); }

/* The receiver's own records come back to it. */
static void reflect(hki_cipher of)
{
    ends e = open_ends(of);
    assert_int_equal(hki_seal_write2(e.seal[1], e.fd[1], sent, 100, NULL, 0), 100);
    const ssize_t n = hki_sock_read(e.fd[0], wire, sizeof wire);
    assert_int_equal(arrives(&e, (size_t)n), 0);
    close_ends(&e);
}

static void a_record_has_one_direction(void **state) { all_ciphers(reflect); }

static void rekey(hki_cipher of)
{
    uint8_t first[HKI_KEY];
    ends e = open_ends(of);
    memcpy(first, e.seal[0]->out.key, HKI_KEY);
    e.seal[0]->out.records = e.seal[1]->in.records = HKI_RECORDS_PER_KEY - 1;
    carry(&e, MOST, MOST);
    assert_memory_not_equal(first, e.seal[0]->out.key, HKI_KEY);
    close_ends(&e);
}

static void both_ends_change_the_key(void **state) { all_ciphers(rekey); }

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(what_goes_in_comes_out),
        cmocka_unit_test(a_changed_byte_is_noticed),
        cmocka_unit_test(a_record_has_one_place),
        cmocka_unit_test(a_record_has_one_direction),
        cmocka_unit_test(both_ends_change_the_key),
        cmocka_unit_test(a_second_thread_hides_no_error),
        cmocka_unit_test(a_second_thread_changes_no_byte),
    };
    return cmocka_run_group_tests(tests, prepare, NULL);
}
