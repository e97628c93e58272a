/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/stream.h"

#include "base/wire.h"
#include "net/tcp/tcp_connector.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>

#define HEAD HKI_HANDSHAKE_HEAD

enum { HAS_FILE = HEAD, WANTS_REFUSAL }; /* bytes of a prologue */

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
        const uint64_t now = hki_now_us(), slice = hki_idle_call(idle) ? 2000 : 100000;
        if (hki_poll_fd(fd, write, hki_min(until_us, now + slice))) return true;
        if (now >= until_us || hki_idle_cancelled(idle)) return false;
    }
}

/* ---- Frames */

void hki_stream_close(hki_stream *c)
{
    hki_close(c->fd);
    hki_seal_free(c->seal);
    *c = (hki_stream){.fd = -1};
}

int hki_stream_send(hki_stream *c, const hki_handshake_head *head, const void *body, hki_idle idle,
                    uint64_t deadline_us)
{
    uint8_t packed[HEAD];
    hki_handshake_pack_head(head, packed);
    const size_t total = HEAD + (size_t)head->bytes;
    for (size_t sent = 0; sent < total || (c->seal && !hki_seal_flush(c->seal, c->fd));) {
        const bool in_head = sent < HEAD;
        const uint8_t *a = in_head ? packed + sent : (const uint8_t *)body + (sent - HEAD);
        const size_t an = (in_head ? HEAD : total) - sent, bn = in_head ? head->bytes : 0;
        const ssize_t n = c->seal ? hki_seal_write2(c->seal, c->fd, a, an, body, bn)
                                  : hki_sock_write2(c->fd, a, an, body, bn);
        if (n < 0) return (int)n;
        if (!n && !hki_idle_poll(idle, c->fd, true, deadline_us)) return -ETIMEDOUT;
        sent += (size_t)n;
    }
    return 0;
}

hki_reading hki_stream_read(hki_stream *c, void *part, size_t n)
{
    while (c->done < n) {
        const ssize_t r = hki_seal_read_any(c->seal, c->fd, (uint8_t *)part + c->done, n - c->done);
        if (r <= 0) return r ? HKI_READ_GONE : HKI_READ_MORE;
        c->done += (size_t)r;
    }
    c->done = 0;
    return HKI_READ_ALL;
}

int hki_stream_read_full(hki_stream *c, void *part, size_t n, hki_idle idle, uint64_t deadline_us)
{
    for (;;) {
        const hki_reading r = hki_stream_read(c, part, n);
        if (r != HKI_READ_MORE) return r == HKI_READ_ALL ? 0 : -EPIPE;
        if (!hki_idle_poll(idle, c->fd, false, deadline_us)) return -ETIMEDOUT;
    }
}

/* ---- The handshake */

/* A head without job and ranks. */
static void put_head(uint8_t out[HEAD], uint16_t kind, uint32_t bytes)
{
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION,
                                     .kind = kind,
                                     .bytes = bytes};
    hki_handshake_pack_head(&head, out);
}

/* Lets an authenticated peer of another version report the mismatch. Versions 2 to 4 expect a head
 * and a body that are encrypted separately, with nonces 1 and 2. `text` may be NULL. */
static void send_version(int fd, const hki_sodium *sodium, const uint8_t key[HKI_KEY],
                         const char *text)
{
    uint8_t frame[HEAD + HKI_TAG + HKI_RENDEZVOUS_TEXT + HKI_TAG], nonce[16];
    const size_t bytes[2] = {HEAD, text ? HKI_RENDEZVOUS_TEXT : 0};
    put_head(frame, text ? HKI_REFUSAL : HKI_JOIN, (uint32_t)bytes[1]);
    if (text) hki_put_text(frame + HEAD + HKI_TAG, text, HKI_RENDEZVOUS_TEXT);
    uint8_t *at = frame;
    for (size_t k = 0; k < 2 && bytes[k]; at += bytes[k++] + HKI_TAG) {
        hki_noise_count(k + 1, nonce);
        sodium->chacha.seal(at, at + bytes[k], NULL, at, bytes[k], NULL, 0, NULL, nonce, key);
    }
    hki_sock_write(fd, frame, (size_t)(at - frame));
}

/* Message 1 is complete. */
static bool answer(hki_stream *c, hki_pending *pending, uint16_t version, const hki_proof *p)
{
    const bool file = pending->first[HAS_FILE];
    if (!p->sodium) {
        uint8_t plain[HEAD];
        const bool told = c->objection;
        c->objection = "this host has no libsodium";
        put_head(plain, HKI_PLAIN, 0); /* it may begin again without, once */
        pending->first_bytes = 0;
        return !told && !hki_proof_needed(p) && hki_sock_write(c->fd, plain, HEAD) == HEAD;
    }
    if (hki_pending_answer(pending, p->sodium, p->key, HKI_HANDSHAKE_VERSION)) return true;
    if (pending->is_credible) return false;
    c->objection = file == p->file ? file ? "it has another secret" : "it is of another job"
                   : file          ? "it has a secret file, and this host has none"
                                   : "it has no secret file";
    if (version != HKI_HANDSHAKE_VERSION) c->objection = "it uses another version of hocket";
    return false;
}

/* A proxy closes a connection too, if nobody listens behind it. So a rank asks for a refusal. */
static hki_reading refuse_key(const hki_stream *c, const hki_pending *pending)
{
    uint8_t refusal[HEAD];
    put_head(refusal, HKI_REFUSAL, 0);
    if (pending->first[WANTS_REFUSAL] && !pending->is_credible)
        hki_sock_write(c->fd, refusal, HEAD);
    return HKI_READ_GONE;
}

hki_reading hki_stream_accept(hki_stream *c, hki_pending *pending, const hki_proof *p,
                              char refusal[HKI_RENDEZVOUS_TEXT])
{
    hki_handshake_head head;
    hki_reading r = hki_pending_read(pending, HEAD);
    if (r != HKI_READ_ALL) return r;
    if (!hki_handshake_read_head(pending->first, &head)) return HKI_READ_GONE;
    if (head.kind != HKI_PROVE) {
        c->objection = "it proves nothing: it has no libsodium, or another version of hocket";
        pending->is_credible = !hki_proof_needed(p);
        return pending->is_credible ? HKI_READ_ALL : HKI_READ_GONE;
    }
    if ((r = hki_pending_read(pending, HKI_NOISE_1)) != HKI_READ_ALL) return r;
    if (!pending->is_credible)
        return answer(c, pending, head.version, p) ? HKI_READ_MORE : refuse_key(c, pending);
    if ((r = hki_pending_confirm(pending, p->sodium)) != HKI_READ_ALL) return r;
    if (head.version == HKI_HANDSHAKE_VERSION) {
        c->seal = hki_seal_new_small(p->sodium, pending->keys);
    } else {
        hki_handshake_version_text(head.version, HKI_HANDSHAKE_VERSION, refusal);
        send_version(c->fd, p->sodium, pending->keys->out, refusal);
    }
    return c->seal ? HKI_READ_ALL : HKI_READ_GONE;
}

/* The root refuses in the clear. Without a secret, it may also say that it has no libsodium. */
static bool is_plain_reply(const hki_connector *connector, const hki_proof *p,
                           hki_handshake_head *head)
{
    return connector->reply_bytes >= HEAD && hki_handshake_read_head(connector->reply, head) &&
           (head->kind == HKI_REFUSAL || !hki_proof_needed(p));
}

static int other_version(unsigned root, char text[HKI_RENDEZVOUS_TEXT])
{
    hki_handshake_version_text(HKI_HANDSHAKE_VERSION, root, text);
    return -EPROTO;
}

/* Runs the connector until it ends, or the root answers in the clear. */
static hki_connect_state run_connector(hki_connector *connector, int fd, const hki_proof *p,
                                       const hki_dial_limits *limits, hki_noise_keys *keys)
{
    hki_connect_request request = {.sodium = p->sodium, .key = p->key};
    hki_connect_state state = HKI_CONNECT_PENDING;
    put_head(request.hello, HKI_PROVE, 0);
    request.hello[HAS_FILE] = p->file;
    request.hello[WANTS_REFUSAL] = true;
    while (state == HKI_CONNECT_PENDING || state == HKI_CONNECT_AUTHENTICATING) {
        const bool connects = state == HKI_CONNECT_PENDING;
        if (is_plain_reply(connector, p, &(hki_handshake_head){0}) ||
            !hki_idle_poll(limits->idle, fd, connects,
                           connects ? limits->connect_us : limits->deadline_us))
            break;
        state = hki_connector_advance(connector, fd, &request, keys);
    }
    hki_connector_cancel(connector);
    return state;
}

int hki_stream_dial(hki_stream *c, int fd, const hki_proof *p, const hki_dial_limits *limits,
                    char text[HKI_RENDEZVOUS_TEXT])
{
    static const hki_proof none;
    hki_connector connector = {0};
    hki_handshake_head head;
    hki_noise_keys keys;
    int r = 0;
    *c = (hki_stream){.fd = fd};
    if (!p) p = &none;
    const hki_connect_state state = run_connector(&connector, fd, p, limits, &keys);
    if (is_plain_reply(&connector, p, &head) && !connector.answered) {
        if (head.kind != HKI_PLAIN)
            r = head.version == HKI_HANDSHAKE_VERSION ? -EACCES : other_version(head.version, text);
    } else if (state == HKI_CONNECT_UNREACHABLE) {
        r = -connector.error;
    } else if (state == HKI_CONNECT_REJECTED) {
        r = connector.reply_bytes ? -EBADMSG : -ECONNRESET;
    } else if (state != HKI_CONNECT_DONE) {
        r = -ETIMEDOUT;
    } else if (p->sodium && *connector.payload != HKI_HANDSHAKE_VERSION) {
        send_version(fd, p->sodium, keys.out, NULL);
        r = other_version(*connector.payload, text);
    } else if (p->sodium) {
        c->seal = hki_seal_new_small(p->sodium, &keys);
        r = c->seal ? 0 : -ENOMEM;
    } else if (hki_proof_needed(p)) {
        snprintf(text, HKI_RENDEZVOUS_TEXT,
                 "this host has no libsodium, by which ranks on several hosts prove that they know "
                 "the secret: install it (Debian and Ubuntu: libsodium23)");
        r = -EPROTO;
    }
    explicit_bzero(&keys, sizeof keys);
    if (r) hki_stream_close(c);
    return r;
}
