/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/stream.h"

#include "base/wire.h"
#include "bootstrap/handshake.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>

#define PIECE 4096 /* bytes that are sealed together */

hk_status hki_proof_read(hki_proof *p, const hki_rendezvous_address *address, hki_security security,
                         char text[HKI_RENDEZVOUS_TEXT])
{
    static const uint8_t none[HKI_KEY];
    p->sodium = hki_sodium_get();
    p->security = security;
    if (!address->port) return HK_OK; /* ranks of one host */
    const hk_status status = hki_secret_read(p->sodium, p->key, &p->file, text);
    if (status) return status;
    p->known = p->file || memcmp(address->random, none, sizeof none) != 0;
    /* Identities are compared after authentication, where the error can name both jobs. */
    const uint64_t job = address->identity ? hki_rendezvous_job("") : address->job;
    if (p->known && p->sodium) hki_secret_key(p->sodium, p->key, job, address->random, p->key);
    if (p->known || security == HKI_DEFAULT) return HK_OK;
    snprintf(
        text, HKI_RENDEZVOUS_TEXT,
        "HOCKET_SECURITY is set, but ranks on several hosts have no secret: put the same secret "
        "file on each host (docs/reference/launchers.md#secret)");
    return HK_INVALID;
}

bool hki_idle_poll(hki_idle idle, int fd, bool write, uint64_t until_us)
{
    for (;;) {
        const uint64_t now = hki_now_us(), slice = idle.call(idle.arg) ? 2000 : 100000;
        if (hki_poll_fd(fd, write, hki_min(until_us, now + slice))) return true;
        if (now >= until_us || hki_idle_cancelled(idle)) return false;
    }
}

/* ---- Parts */

/* Piece number n of one direction. Message 3 of the proof has used number 0. */
static void number(uint64_t n, uint8_t nonce[16]) { hki_noise_count(n + 1, nonce); }

int hki_stream_write(hki_stream *c, const void *part, size_t n, uint64_t deadline_us)
{
    uint8_t sealed[PIECE + HKI_TAG], nonce[16];
    const uint8_t *text = part;
    if (!c->sodium) return hki_write_full(c->fd, part, n, deadline_us);
    for (int r; n;) {
        const size_t piece = hki_min(n, PIECE);
        number(c->sent++, nonce);
        c->sodium->chacha.seal(sealed, sealed + piece, NULL, text, piece, NULL, 0, NULL, nonce,
                               c->keys.out);
        if ((r = hki_write_full(c->fd, sealed, piece + HKI_TAG, deadline_us))) return r;
        text += piece;
        n -= piece;
    }
    return 0;
}

hki_reading hki_stream_read(hki_stream *c, void *part, size_t n)
{
    while (c->done < n) {
        const size_t piece = c->sodium ? hki_min(n - c->done, PIECE) : n - c->done;
        uint8_t *text = (uint8_t *)part + c->done, nonce[16];
        const bool in_tag = c->got >= piece;
        const ssize_t r = in_tag ? hki_sock_read(c->fd, c->tag + (c->got - piece),
                                                 HKI_TAG - (c->got - piece))
                                 : hki_sock_read(c->fd, text + c->got, piece - c->got);
        if (r < 0) return HKI_READ_GONE;
        if (r == 0) return HKI_READ_MORE;
        c->got += (size_t)r;
        if (c->got < piece + (c->sodium ? HKI_TAG : 0)) continue;
        c->got = 0;
        c->done += piece;
        if (!c->sodium) continue;
        number(c->received++, nonce);
        if (c->sodium->chacha.open(text, NULL, text, piece, c->tag, NULL, 0, nonce, c->keys.in))
            return HKI_READ_GONE;
    }
    c->done = 0;
    return HKI_READ_ALL;
}

int hki_stream_read_full(hki_stream *c, void *part, size_t n, uint64_t deadline_us)
{
    for (;;) {
        const hki_reading r = hki_stream_read(c, part, n);
        if (r != HKI_READ_MORE) return r == HKI_READ_ALL ? 0 : -EPIPE;
        if (!hki_poll_fd(c->fd, false, deadline_us)) return -ETIMEDOUT;
    }
}

/* ---- The proof */

/* A head without job, ranks and body. */
static void put_head(uint8_t out[HKI_HANDSHAKE_HEAD], uint16_t kind)
{
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION, .kind = kind};
    hki_handshake_pack_head(&head, out);
}

/* Message 1 is complete. Byte 32 of its hello says whether a secret file is behind it. */
static bool hear(hki_stream *c, const hki_proof *p)
{
    const uint8_t answer[HKI_NOISE_ANSWER] = {HKI_HANDSHAKE_VERSION};
    uint8_t secret[HKI_KEY], two[HKI_NOISE_2];
    const bool file = c->first[HKI_HANDSHAKE_HEAD];
    c->got = 0;
    if (!p->sodium) {
        const bool told = c->objection;
        c->objection = "this host has no libsodium";
        put_head(two, HKI_PLAIN); /* it may begin again without, once */
        return !told && !hki_proof_needed(p) && !hki_write_full(c->fd, two, HKI_HANDSHAKE_HEAD, 0);
    }
    if (!hki_noise_hear(&c->noise, p->sodium, p->key, c->first)) {
        c->objection = file == p->file ? file ? "it has another secret" : "it is of another job"
                       : file          ? "it has a secret file, and this host has none"
                                       : "it has no secret file";
        if (hki_get16(c->first + 4) != HKI_HANDSHAKE_VERSION)
            c->objection = "it uses another version of hocket";
        return false;
    }
    hki_random(secret, sizeof secret);
    const bool good = hki_noise_answer(&c->noise, secret, answer, two, &c->keys);
    explicit_bzero(secret, sizeof secret);
    c->stage = HKI_HEARD;
    return good && !hki_write_full(c->fd, two, sizeof two, 0);
}

/* The head of a first message is complete. false: the frames that it begins need a proof. */
static bool begins_well(hki_stream *c, const hki_proof *p, bool *proves)
{
    hki_handshake_head head;
    if (!hki_handshake_read_head(c->first, &head)) return false;
    *proves = head.kind == HKI_PROVE;
    if (*proves || !hki_proof_needed(p)) return true;
    c->objection = "it proves nothing: it has no libsodium, or another version of hocket";
    return false;
}

hki_reading hki_stream_let_in(hki_stream *c, const hki_proof *p)
{
    while (c->stage != HKI_OPEN) {
        const size_t begin = c->stage == HKI_HEARD ? HKI_NOISE_3 : HKI_HANDSHAKE_HEAD;
        bool proves = false;
        if (c->stage == HKI_CAME && c->got >= begin && !begins_well(c, p, &proves))
            return HKI_READ_GONE;
        const size_t whole = proves ? HKI_NOISE_1 : begin;
        if (c->got < whole) {
            const ssize_t n = hki_sock_read(c->fd, c->first + c->got, whole - c->got);
            if (n <= 0) return n ? HKI_READ_GONE : HKI_READ_MORE;
            c->got += (size_t)n;
        } else if (proves) {
            if (!hear(c, p)) return HKI_READ_GONE;
        } else {
            if (c->stage == HKI_HEARD && !hki_noise_admit(p->sodium, &c->keys, c->first))
                return HKI_READ_GONE;
            c->sodium = c->stage == HKI_HEARD ? p->sodium : NULL;
            c->stage = HKI_OPEN;
            c->got = 0;
        }
    }
    return HKI_READ_ALL;
}

/* The host has answered in the clear: it has no libsodium, or refuses. */
static int answered_plainly(hki_stream *c, const hki_handshake_head *head, uint64_t until_us,
                            char text[HKI_RENDEZVOUS_TEXT])
{
    uint8_t why[HKI_RENDEZVOUS_TEXT];
    if (head->kind == HKI_PLAIN) return 0;
    if (head->kind != HKI_REFUSAL || hki_read_full(c->fd, why, sizeof why, until_us) || !*why)
        return -EACCES;
    hki_get_text(why, text, HKI_RENDEZVOUS_TEXT);
    return -EPROTO;
}

/* Proves that this rank knows the key, and that the host does. */
static int prove(hki_stream *c, const hki_proof *p, hki_idle idle, uint64_t deadline_us,
                 char text[HKI_RENDEZVOUS_TEXT])
{
    uint8_t hello[HKI_NOISE_HELLO] = {0}, secret[HKI_KEY], one[HKI_NOISE_1], two[HKI_NOISE_2];
    uint8_t three[HKI_NOISE_3], answer[HKI_NOISE_ANSWER];
    hki_handshake_head head;
    put_head(hello, HKI_PROVE);
    hello[HKI_HANDSHAKE_HEAD] = p->file;
    hki_random(secret, sizeof secret);
    hki_noise_dial(&c->noise, p->sodium, p->key, secret, hello, one);
    explicit_bzero(secret, sizeof secret);
    if (hki_write_full(c->fd, one, sizeof one, deadline_us)) return -EACCES;
    if (!hki_idle_poll(idle, c->fd, false, deadline_us)) return -ETIMEDOUT;
    if (hki_read_full(c->fd, two, HKI_HANDSHAKE_HEAD, deadline_us)) return -EACCES;
    if (!hki_proof_needed(p) && hki_handshake_read_head(two, &head))
        return answered_plainly(c, &head, deadline_us, text);
    if (hki_read_full(c->fd, two + HKI_HANDSHAKE_HEAD, sizeof two - HKI_HANDSHAKE_HEAD,
                      deadline_us) ||
        !hki_noise_finish(&c->noise, two, answer, three, &c->keys) ||
        hki_write_full(c->fd, three, sizeof three, deadline_us))
        return -EACCES;
    c->sodium = p->sodium;
    return 0;
}

int hki_stream_dial(hki_stream *c, int fd, const hki_proof *p, hki_idle idle, uint64_t deadline_us,
                    char text[HKI_RENDEZVOUS_TEXT])
{
    *c = (hki_stream){.fd = fd};
    if (!p->sodium && hki_proof_needed(p)) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "this host has no libsodium, by which ranks on several hosts prove that they know "
                 "the secret: install it (Debian and Ubuntu: libsodium23)");
        return -EPROTO;
    }
    const int r = p->sodium ? prove(c, p, idle, deadline_us, text) : 0;
    if (!r) c->stage = HKI_OPEN;
    return r;
}
