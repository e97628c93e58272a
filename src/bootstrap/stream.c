/* SPDX-License-Identifier: Apache-2.0 */
#include "bootstrap/stream.h"

#include "base/wire.h"
#include "os/os.h"

#include <errno.h>
#include <stdio.h>

#define HEAD HKI_HANDSHAKE_HEAD

#define NO_KEY "has no usable secret file or libcrypto: see its error"

enum { HAS_FILE = HEAD, WANTS_REFUSAL, SECURITY, LACKS_KEY }; /* bytes of a prologue */
enum { NO_FILE, DEFAULT_FILE, NAMED_FILE };                   /* the root's secret, in a refusal */

static bool is_open_to_all(const hki_proof *p) { return p->security == HKI_SECURITY_OFF; }

/* An id is secret enough. A generated file, which may differ between hosts, adds to it only where
 * ranks send it in the clear. */
static hk_status make_key(hki_proof *p, bool creates, char text[HKI_RENDEZVOUS_TEXT])
{
    static const uint8_t zeros[HKI_KEY];
    const bool has_id = memcmp(p->id, zeros, HKI_KEY) != 0;
    uint8_t hash[HKI_KEY] = {0};
    if (!is_open_to_all(p) && hki_secret_read(creates && !has_id, hash, &p->file, text))
        return HK_INVALID;
    if (has_id && p->file == HKI_GENERATED_SECRET && !(p->is_grow && p->security == HKI_SECRET))
        p->file = HKI_NO_SECRET;
    p->known = has_id || p->file;
    p->is_deferred = !p->known && !is_open_to_all(p);
    if (p->known) hki_secret_key(p->file ? hash : zeros, p->job, p->id, p->key);
    explicit_bzero(hash, sizeof hash);
    return HK_OK;
}

hk_status hki_proof_read(hki_proof *p, const hki_rendezvous_address *address, hki_security security,
                         char text[HKI_RENDEZVOUS_TEXT])
{
    p->security = security;
    if (!address->port) return HK_OK; /* ranks of one host */
    p->has_crypto = hki_crypto_load();
    p->is_deferred = !is_open_to_all(p);
    p->is_grow = address->is_grow;
    /* Identities are compared after authentication, where the error can name both jobs. */
    p->job = address->identity ? hki_rendezvous_job("") : address->job;
    memcpy(p->id, address->random, sizeof p->id);
    const hk_status status = p->has_crypto ? make_key(p, false, text) : HK_OK;
    return hki_env("HOCKET_SECRET_FILE") ? status : HK_OK;
}

static bool has_key(hki_proof *p)
{
    if (p->is_deferred && !p->has_crypto)
        snprintf(p->error, sizeof p->error, "this host %s",
                 hki_crypto_problem(hki_crypto_refuses()));
    if (p->is_deferred && !*p->error) make_key(p, true, p->error);
    return !p->is_deferred;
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

/* Message 1 is complete. */
static bool answer(hki_stream *c, hki_pending *pending, uint16_t version, hki_proof *p)
{
    const bool file = pending->first[HAS_FILE];
    if (is_open_to_all(p) != (pending->first[SECURITY] == HKI_SECURITY_OFF)) {
        c->objection = "its HOCKET_SECURITY differs";
    } else if (!has_key(p)) {
        return false;
    } else if (pending->first[LACKS_KEY]) {
        c->objection = "it " NO_KEY;
    } else if (!p->has_crypto) {
        uint8_t plain[HEAD];
        const bool told = c->objection;
        c->objection = "this host has no libcrypto";
        put_head(plain, HKI_PLAIN, 0); /* it may begin again without, once */
        pending->first_bytes = 0;
        return !told && hki_sock_write(c->fd, plain, HEAD) == HEAD;
    } else if (hki_pending_answer(pending, p->key, HKI_HANDSHAKE_VERSION)) {
        return true;
    } else if (!pending->is_credible) {
        c->objection = p->file ? "it lacks this host's secret file"
                       : file  ? "it has a secret file, and this host has none"
                               : "it is of another job";
    }
    if (version != HKI_HANDSHAKE_VERSION) c->objection = "it uses another version of hocket";
    return false;
}

/* A proxy closes a connection too, if nobody listens behind it. So a rank asks for a refusal. */
static hki_reading refuse_key(const hki_stream *c, const hki_pending *pending, const hki_proof *p)
{
    const uint32_t place = hki_env("HOCKET_SECRET_FILE") ? NAMED_FILE : DEFAULT_FILE;
    const hki_handshake_head head = {.version = HKI_HANDSHAKE_VERSION,
                                     .kind = HKI_REFUSAL,
                                     .rank = p->security,
                                     .ranks = p->file ? place : NO_FILE,
                                     .round = *p->error != 0};
    uint8_t refusal[HEAD];
    hki_handshake_pack_head(&head, refusal);
    if (pending->first[WANTS_REFUSAL] && !pending->is_credible)
        hki_sock_write(c->fd, refusal, HEAD);
    return HKI_READ_GONE;
}

/* Answers a rank that has sent its join without a handshake. */
static hki_reading refuse_plaintext(hki_stream *c, uint16_t version, char *refusal)
{
    uint8_t frame[HEAD + HKI_RENDEZVOUS_TEXT];
    const bool is_same = version == HKI_HANDSHAKE_VERSION;
    put_head(frame, HKI_REFUSAL, HKI_RENDEZVOUS_TEXT);
    c->objection = is_same ? "it has HOCKET_SECURITY=off" : NULL;
    if (!is_same) hki_handshake_version_text(version, HKI_HANDSHAKE_VERSION, refusal);
    hki_put_text(frame + HEAD, is_same ? HKI_ROOT_AUTHENTICATES : refusal, HKI_RENDEZVOUS_TEXT);
    hki_sock_write(c->fd, frame, sizeof frame);
    return HKI_READ_GONE;
}

/* Writes why the root refuses this rank, and the remedy. */
static int explain_refusal(const hki_handshake_head *refusal, int fd, const hki_proof *p,
                           char text[HKI_RENDEZVOUS_TEXT])
{
    char here[64], root[64];
    hki_writer w = {text, HKI_RENDEZVOUS_TEXT, 0};
    hki_tcp_ends(fd, here, root);
    if (refusal->round) {
        hki_append(&w, "the rank at %s " NO_KEY, root);
        return -EPROTO;
    }
    if (refusal->rank != p->security) {
        hki_append(&w, "HOCKET_SECURITY differs: %s at %s, %s here: set the same on all ranks",
                   hki_security_name(refusal->rank), root, hki_security_name(p->security));
        return -EPROTO;
    }
    const bool is_six = strchr(root, ':');
    const char *open = is_six ? "[" : "", *close = is_six ? "]" : "";
    if (refusal->ranks == NO_FILE)
        hki_append(&w, "the rank at %s refuses this one: %s", root,
                   p->file ? "it has no secret file. Copy this host's there" : "check the id");
    else if (refusal->ranks == NAMED_FILE && !hki_env("HOCKET_SECRET_FILE"))
        hki_append(&w, "%s has another secret: copy its HOCKET_SECRET_FILE to ~/%s here", root,
                   HKI_SECRET_PLACE);
    else if (hki_env("HOCKET_SECRET_FILE"))
        hki_append(&w, "%s has another secret: copy that host's to HOCKET_SECRET_FILE", root);
    else
        hki_append(&w, "%s has another secret: copy it here with `%sscp -p %s%s%s:%s ~/%s`", root,
                   p->file ? "" : "mkdir -p ~/.config/hocket; ", open, root, close,
                   HKI_SECRET_PLACE, HKI_SECRET_PLACE);
    hki_append(&w, ". Or set HOCKET_SECURITY=off on all ranks to admit anyone");
    return -EKEYREJECTED;
}

hki_reading hki_stream_accept(hki_stream *c, hki_pending *pending, hki_proof *p,
                              char refusal[HKI_RENDEZVOUS_TEXT])
{
    hki_handshake_head head;
    hki_reading r = hki_pending_read(pending, HEAD);
    if (r != HKI_READ_ALL) return r;
    if (!hki_handshake_read_head(pending->first, &head)) return HKI_READ_GONE;
    if (head.kind != HKI_PROVE) {
        pending->is_credible = is_open_to_all(p);
        return pending->is_credible ? HKI_READ_ALL : refuse_plaintext(c, head.version, refusal);
    }
    if ((r = hki_pending_read(pending, HKI_NOISE_1)) != HKI_READ_ALL) return r;
    if (!pending->is_credible)
        return answer(c, pending, head.version, p) ? HKI_READ_MORE : refuse_key(c, pending, p);
    if ((r = hki_pending_confirm(pending)) != HKI_READ_ALL) return r;
    if (head.version == HKI_HANDSHAKE_VERSION)
        c->seal = hki_seal_new_small(pending->keys);
    else
        hki_handshake_version_text(head.version, HKI_HANDSHAKE_VERSION, refusal);
    return c->seal ? HKI_READ_ALL : HKI_READ_GONE;
}

/* The root refuses in the clear. If it is open to all, it may also say that it has no libcrypto. */
static bool is_plain_reply(const hki_dialer *dialer, const hki_proof *p, hki_handshake_head *head)
{
    return dialer->reply_bytes >= HEAD && hki_handshake_read_head(dialer->reply, head) &&
           (head->kind == HKI_REFUSAL || head->version != HKI_HANDSHAKE_VERSION ||
            is_open_to_all(p));
}

static int other_version(unsigned root, char text[HKI_RENDEZVOUS_TEXT])
{
    hki_handshake_version_text(HKI_HANDSHAKE_VERSION, root, text);
    return -EPROTO;
}

/* The root learns only from message 1 that it needs a key itself. */
static void send_without_key(int fd, const uint8_t prologue[HKI_NOISE_HELLO])
{
    uint8_t message[HKI_NOISE_1] = {0};
    memcpy(message, prologue, HKI_NOISE_HELLO);
    message[WANTS_REFUSAL] = false;
    message[LACKS_KEY] = true;
    hki_sock_write(fd, message, sizeof message);
}

/* Runs the dialer until it ends, or the root answers in the clear. */
static void run_dialer(hki_stream *c, hki_dialer *d, hki_proof *p, hki_idle idle,
                       uint64_t deadline_us)
{
    hki_connect_request request = {.key = p->has_crypto ? p->key : NULL};
    put_head(request.hello, HKI_PROVE, 0);
    request.hello[SECURITY] = (uint8_t)p->security;
    request.hello[WANTS_REFUSAL] = true;
    while (d->state < HKI_CONNECT_DONE && !is_plain_reply(d, p, &(hki_handshake_head){0})) {
        const bool connects = d->state == HKI_CONNECT_PENDING;
        if (!hki_idle_poll(idle, c->fd, connects, hki_min(deadline_us, hki_dialer_deadline_us(d))))
            break;
        if (connects && p->is_deferred) {
            if ((d->error = -hki_tcp_connected(c->fd))) d->state = HKI_CONNECT_UNREACHABLE;
            if (!d->error && !has_key(p)) send_without_key(c->fd, request.hello);
            if (d->error || p->is_deferred) break;
        }
        request.hello[HAS_FILE] = p->file != HKI_NO_SECRET;
        hki_dialer_advance(d, c->fd, &request, &c->seal);
    }
    hki_dialer_cancel(d);
}

int hki_stream_dial(hki_stream *c, hki_dialer *d, int fd, hki_proof *p, hki_idle idle,
                    uint64_t deadline_us, char text[HKI_RENDEZVOUS_TEXT])
{
    static hki_proof none = {.security = HKI_SECURITY_OFF};
    hki_handshake_head head;
    int r = 0;
    *c = (hki_stream){.fd = fd};
    if (!p) p = &none;
    run_dialer(c, d, p, idle, deadline_us);
    if (*p->error) {
        snprintf(text, HKI_RENDEZVOUS_TEXT, "%s", p->error);
        r = -EPROTO;
    } else if (is_plain_reply(d, p, &head) && !d->answered) {
        if (head.version != HKI_HANDSHAKE_VERSION)
            r = other_version(head.version, text);
        else if (head.kind != HKI_PLAIN)
            r = explain_refusal(&head, fd, p, text);
    } else if (d->state == HKI_CONNECT_UNREACHABLE) {
        r = -d->error;
    } else if (d->state == HKI_CONNECT_REJECTED) {
        r = d->reply_bytes ? -EBADMSG : -ECONNRESET;
    } else if (d->state != HKI_CONNECT_DONE) {
        r = -ETIMEDOUT;
    } else if (p->has_crypto && *d->payload != HKI_HANDSHAKE_VERSION) {
        r = other_version(*d->payload, text);
    }
    if (r) hki_stream_close(c);
    return r;
}
