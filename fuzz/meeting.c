/* SPDX-License-Identifier: Apache-2.0
 * What a rank is answered where ranks meet. The input comes from the host over a local socket, as
 * it is and after a head that is right, and as the answer to the proof over TCP. */
#include "bootstrap/handshake.h"
#include "bootstrap/launchers/identity_exchange.h"
#include "bootstrap/stream.h"
#include "bootstrap/table_codec.h"
#include "os/os.h"
#include "target.h"

#include <errno.h>

enum { MEMBERS = 3, BLOB = 16, WHOLE = MEMBERS * BLOB };

static bool nothing_else(void *arg) { return false; }

static const hki_idle idle = {.call = nothing_else};

static void put_table_head(uint8_t out[HKI_HANDSHAKE_HEAD], uint32_t bytes)
{
    const hki_handshake_head head = {HKI_HANDSHAKE_VERSION, HKI_TABLE, 0, 0, MEMBERS, bytes, 0};
    hki_handshake_pack_head(&head, out);
}

static void meet(const uint8_t *data, size_t size, bool good_head)
{
    static int listening[2] = {-1, -1};
    static hki_rendezvous_address address;
    uint8_t head[HKI_HANDSHAKE_HEAD], mine[BLOB] = {0}, table[WHOLE], expected[WHOLE];
    char text[HKI_RENDEZVOUS_TEXT] = "";
    int error;
    if (listening[0] < 0) {
        hki_random(&address.job, sizeof address.job);
        MUST(!hki_rendezvous_listen_new(&address, true, listening));
    }
    hki_rendezvous *r = hki_rendezvous_join(&address, MEMBERS, 1, idle, UINT64_MAX, &error, text);
    MUST(r != NULL);
    const int host = hki_accept(listening[0]);
    MUST(host >= 0);
    put_table_head(head, (uint32_t)size);
    if (good_head) hki_sock_write(host, head, sizeof head);
    hki_sock_write(host, data, size);
    shutdown(host, SHUT_WR);
    const hk_status status = hki_rendezvous_all_gather(r, mine, table, BLOB, UINT64_MAX / 2, text);
    MUST(!status == !*text && memchr(text, 0, sizeof text));
    MUST(status || hki_rendezvous_host_rank(r) < MEMBERS);
    const bool is_table = size <= hki_table_bound(WHOLE) &&
                          hki_table_decode(data, size, expected, WHOLE, BLOB);
    MUST(!good_head || !status == is_table);
    if (good_head && !status) MUST(!memcmp(table, expected, WHOLE));
    hki_rendezvous_close(r);
    hki_close(host);
}

/* needed: the host must prove that it knows the secret, which chance cannot. */
static void prove(const uint8_t *data, size_t size, bool has_crypto, bool needed)
{
    hki_proof proof = {.security = needed ? HKI_DEFAULT : HKI_SECURITY_OFF,
                       .has_crypto = has_crypto,
                       .file = needed ? HKI_USER_SECRET : HKI_NO_SECRET,
                       .known = needed,
                       .key = {1}};
    char text[HKI_RENDEZVOUS_TEXT] = "";
    uint8_t part[BLOB];
    hki_stream stream;
    int fd[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd)) return;
    hki_sock_write(fd[1], data, size);
    shutdown(fd[1], SHUT_WR);
    hki_dialer dialer = {.connect_us = HKI_CONNECT_US};
    const int r = hki_stream_dial(&stream, &dialer, hki_dialer_adopt(&dialer, fd[0]), &proof, idle,
                                  UINT64_MAX, text);
    MUST(memchr(text, 0, sizeof text) && ((r != -EPROTO && r != -EKEYREJECTED) || *text));
    MUST(!needed || r);
    if (!r) hki_stream_read_full(&stream, part, sizeof part, idle, UINT64_MAX);
    hki_stream_close(&stream);
    hki_close(fd[1]);
}

/* Takes the input as the answer to an identity frame, or as the body of a well-formed answer. */
static void identify(const uint8_t *data, size_t size, bool good_head)
{
    uint8_t own[HKI_IDENTITY_BYTES] = {0}, peer[HKI_IDENTITY_BYTES] = {0};
    const hki_rendezvous_address address = {.identity = own};
    char text[HKI_RENDEZVOUS_TEXT] = "";
    int fd[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd)) return;
    memcpy(peer, data, hki_min(size, sizeof peer));
    if (good_head) MUST(!hki_identity_send(&(hki_stream){.fd = fd[1]}, peer));
    hki_sock_write(fd[1], data, size);
    shutdown(fd[1], SHUT_WR);
    hki_stream stream = {.fd = fd[0]};
    const int r = hki_identity_check(&stream, &address, idle, UINT64_MAX, text);
    MUST((r == -EBUSY || r == -EPROTO) == (*text != 0));
    for (const char *c = text; *c; c++)
        MUST((uint8_t)*c >= ' ');
    if (good_head) MUST((r == -EBUSY) == hki_identity_conflict(peer, own, text));
    hki_close(fd[0]);
    hki_close(fd[1]);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    MUST(hki_crypto_load());
    if (!size) return 0;
    identify(data, size, false);
    identify(data, size, true);
    meet(data, size, false);
    meet(data, size, true);
    prove(data, size, true, false);
    prove(data, size, true, true);
    return 0;
}
