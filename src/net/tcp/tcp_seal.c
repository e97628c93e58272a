/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_seal.h"

#include "base/wire.h"
#include "os/os.h"

#include <errno.h>

/* A record: the bytes of its text, which are proven but not hidden; the sealed text; its tag. */
#define LENGTH 4
#define TEXT 131072
#define AHEAD 20480 /* bytes that are read before the length of a record is known */
#define LARGE 16384 /* bytes of text whose copy costs more than another record */
#define BATCH 4     /* records that two threads share between two wakeups */
#define BATCH_BYTES (BATCH * HKI_SEAL_BUFFER(TEXT))

enum { SOCKET_ITEM, CIPHER_ITEM };

/* The state of one hki_worker_pair.run. The socket's thread has one end of the seal's buffer, and
 * the cipher's has the other. */
typedef struct batch {
    hki_seal *seal;
    int fd;
    uint8_t *text;
    size_t bytes, done;   /* of the text */
    _Atomic size_t ready; /* where the bytes end that the producer has put into the buffer */
    ssize_t socket_error;
    bool has_failed; /* the cipher */
} batch;

/* Replaces the key by one that is derived from it, and is used for this cipher only. */
static void next_key(const hki_seal *s, hki_seal_direction *d)
{
    const char *name = hki_cipher_name(s->cipher);
    hki_hmac_sha256(d->key, name, strlen(name), d->key);
    hki_aead_free(d->aead);
    d->aead = hki_aead_new(s->cipher, d->key, d == &s->out);
}

/* Called early, while nothing waits for it: after a write, and when a read finds nothing. */
static bool set_nonce(const hki_seal *s, hki_seal_direction *d)
{
    uint8_t nonce[HKI_NONCE];
    if (d->has_nonce) return true;
    if (HKI_UNLIKELY(d->records % HKI_RECORDS_PER_KEY == 0) && d->records) next_key(s, d);
    hki_noise_count(d->records++, nonce);
    return d->has_nonce = hki_aead_set_nonce(d->aead, nonce);
}

/* Returns whether the cipher has a nonce that no record has used. */
static bool take_nonce(const hki_seal *s, hki_seal_direction *d)
{
    const bool is_set = set_nonce(s, d);
    d->has_nonce = false;
    return is_set;
}

/* The program's LeakSanitizer would miss the pointers to the contexts in mapped memory. */
extern void add_leak_roots(const void *, size_t) __asm__("__lsan_register_root_region")
    __attribute__((weak));
extern void remove_leak_roots(const void *, size_t) __asm__("__lsan_unregister_root_region")
    __attribute__((weak));

static size_t mapping_bytes(size_t max_text_bytes)
{
    return sizeof(hki_seal) + 2 * HKI_SEAL_BUFFER(max_text_bytes);
}

static hki_seal *create(size_t max_text_bytes, hki_cipher cipher, const hki_noise_keys *keys)
{
    hki_seal *s = hki_map_keys(mapping_bytes(max_text_bytes));
    if (!s) return NULL;
    if (add_leak_roots) add_leak_roots(s, sizeof *s);
    *s = (hki_seal){.cipher = cipher, .max_text_bytes = max_text_bytes};
    s->out.buffer = (uint8_t *)(s + 1);
    s->in.buffer = s->out.buffer + HKI_SEAL_BUFFER(max_text_bytes);
    memcpy(s->out.key, keys->out, HKI_KEY);
    memcpy(s->in.key, keys->in, HKI_KEY);
    next_key(s, &s->out);
    next_key(s, &s->in);
    if (s->out.aead && s->in.aead) return s;
    hki_seal_free(s);
    return NULL;
}

hki_seal *hki_seal_new(hki_cipher cipher, const hki_noise_keys *keys)
{
    return create(TEXT, cipher, keys);
}

hki_seal *hki_seal_new_small(const hki_noise_keys *keys)
{
    return create(HKI_SMALL_RECORD, HKI_CHACHA, keys);
}

void hki_seal_free(hki_seal *s)
{
    if (!s) return;
    hki_aead_free(s->out.aead);
    hki_aead_free(s->in.aead);
    if (s->out.workers) hki_free(s->out.buffer);
    if (s->in.workers) hki_free(s->in.buffer);
    if (remove_leak_roots) remove_leak_roots(s, sizeof *s);
    const size_t bytes = mapping_bytes(s->max_text_bytes);
    /* A small seal's buffers have held the job's key. Wiping a link's would fault them in. */
    explicit_bzero(s, s->max_text_bytes == TEXT ? sizeof *s : bytes);
    hki_unmap(s, bytes);
}

void hki_seal_use_workers(hki_seal *s, bool outgoing, const hki_worker_pair *workers)
{
    hki_seal_direction *d = outgoing ? &s->out : &s->in;
    uint8_t *buffer = d->workers ? NULL : hki_alloc_unset(BATCH_BYTES);
    if (!buffer) return;
    d->buffer = memcpy(buffer, d->buffer, d->to);
    d->workers = workers;
}

size_t hki_seal_unsent(const hki_seal *s) { return s->out.to - s->out.from; }

bool hki_seal_flush(hki_seal *s, int fd)
{
    while (hki_seal_unsent(s)) {
        const ssize_t n = hki_sock_write(fd, s->out.buffer + s->out.from, s->out.to - s->out.from);
        if (n <= 0) return false;
        s->out.from += (size_t)n;
    }
    return true;
}

static bool append_record(hki_seal *s, const void *a, size_t an, const void *b, size_t bn)
{
    hki_seal_direction *d = &s->out;
    const struct iovec text[2] = {{(void *)a, an}, {(void *)b, bn}};
    uint8_t *record = d->buffer + d->to;
    hki_put32(record, (uint32_t)(an + bn));
    if (!take_nonce(s, d) ||
        !hki_aead_encrypt(d->aead, NULL, (struct iovec){record, LENGTH}, text, record + LENGTH))
        return false;
    d->to += LENGTH + an + bn + HKI_TAG;
    return true;
}

static bool advance_write(void *arg, uint32_t item)
{
    batch *b = arg;
    hki_seal_direction *d = &b->seal->out;
    if (item == SOCKET_ITEM) {
        const size_t unsent = atomic_load(&b->ready) - d->from;
        if (!unsent || b->socket_error) return false;
        const ssize_t n = hki_sock_write(b->fd, d->buffer + d->from, unsent);
        if (n < 0) b->socket_error = n;
        if (n > 0) d->from += (size_t)n;
        return n > 0;
    }
    const size_t n = hki_min(b->bytes - b->done, TEXT);
    if (!n || b->has_failed) return false;
    b->has_failed = !append_record(b->seal, b->text + b->done, n, NULL, 0);
    b->done += n;
    atomic_store(&b->ready, d->to);
    return true;
}

/* Encrypts up to a batch of the payload, and sends what the socket takes. */
static ssize_t write_batch(hki_seal *s, int fd, const void *payload, size_t bytes)
{
    hki_seal_direction *d = &s->out;
    batch b = {.seal = s, .fd = fd, .text = (uint8_t *)payload};
    b.bytes = hki_min(bytes, (size_t)BATCH * TEXT);
    d->workers->run(d->workers->context, advance_write, &b, true);
    if (b.has_failed || b.socket_error) d->from = d->to;
    return b.has_failed ? -EIO : b.socket_error ? b.socket_error : (ssize_t)b.done;
}

ssize_t hki_seal_write2(hki_seal *s, int fd, const void *a, size_t an, const void *b, size_t bn)
{
    hki_seal_direction *d = &s->out;
    if (!hki_seal_flush(s, fd)) {
        const ssize_t r = hki_sock_write(fd, d->buffer + d->from, d->to - d->from);
        if (r > 0) d->from += (size_t)r;
        return r < 0 ? r : 0;
    }
    if (!an && !bn) return 0;
    if (!bn) b = a, bn = an, an = 0;
    /* A header in a record of its own lets the peer decrypt the payload into its destination. */
    const size_t header = an <= HKI_SEAL_HEADER && bn > LARGE ? an : 0;
    const size_t first = hki_min(an - header, s->max_text_bytes);
    const size_t second = hki_min(bn, s->max_text_bytes - first);
    d->from = d->to = 0;
    if (header && !append_record(s, a, header, NULL, 0)) return -EIO;
    if (d->workers && !first && bn >= 2 * TEXT) {
        const ssize_t n = write_batch(s, fd, b, bn);
        return n < 0 ? n : (ssize_t)header + n;
    }
    if (!append_record(s, a, first, b, second)) return -EIO;
    const ssize_t r = hki_sock_write(fd, d->buffer, d->to); /* what remains is sent later */
    d->from = r < 0 ? d->to : (size_t)r;
    set_nonce(s, d);
    /* After an error, a reopened link sends these bytes. */
    return r < 0 ? r : (ssize_t)(header + first + second);
}

/* The bytes of the next record. 0: its length has not come; SIZE_MAX: it is none. */
static size_t next_record(const hki_seal *s, size_t to)
{
    const hki_seal_direction *d = &s->in;
    if (to - d->from < LENGTH) return 0;
    const uint32_t text = hki_get32(d->buffer + d->from);
    return text && text <= s->max_text_bytes ? LENGTH + text + HKI_TAG : SIZE_MAX;
}

static bool is_there(const hki_seal *s, size_t record)
{
    return record && s->in.to - s->in.from >= record;
}

bool hki_seal_unread(const hki_seal *s)
{
    return s->text < s->text_end || is_there(s, next_record(s, s->in.to));
}

static void move_to_front(hki_seal_direction *d)
{
    if (!d->from) return;
    memmove(d->buffer, d->buffer + d->from, d->to - d->from);
    d->to -= d->from;
    d->from = 0;
}

/* Reads until a whole record is there. 1, 0 if it would block, or -errno. Of a large one it reads
 * no more than that, and the next length, so that little has to be moved to the front. */
static ssize_t receive(hki_seal *s, int fd)
{
    hki_seal_direction *d = &s->in;
    for (;;) {
        const size_t record = next_record(s, d->to);
        if (record == SIZE_MAX) return -EBADMSG;
        if (is_there(s, record)) return 1;
        if (s->read_error) return s->read_error;
        move_to_front(d);
        const size_t most = hki_max(record + LENGTH, hki_min(AHEAD, s->max_text_bytes));
        const ssize_t n = hki_sock_read(fd, d->buffer + d->to, most - d->to);
        if (n <= 0) return n;
        d->to += (size_t)n;
    }
}

/* Decrypts the next record, which is there, to `to`. */
static bool take_record(hki_seal *s, uint8_t *to)
{
    hki_seal_direction *d = &s->in;
    uint8_t *record = d->buffer + d->from;
    const size_t text = hki_get32(record);
    if (!take_nonce(s, d) ||
        !hki_aead_decrypt(d->aead, NULL, (struct iovec){record, LENGTH}, record + LENGTH, text, to))
        return false;
    d->from += LENGTH + text + HKI_TAG;
    return true;
}

/* Errors of the socket wait for the next read, since the bytes before them count. */
static bool advance_read(void *arg, uint32_t item)
{
    batch *b = arg;
    hki_seal_direction *d = &b->seal->in;
    if (item == SOCKET_ITEM) {
        const size_t end = b->bytes + (b->bytes + TEXT - 1) / TEXT * (LENGTH + HKI_TAG) + LENGTH;
        if (d->to >= end || b->socket_error) return false;
        const ssize_t n = hki_sock_read(b->fd, d->buffer + d->to,
                                        hki_min(end - d->to, HKI_SEAL_BUFFER(TEXT)));
        if (n < 0) b->socket_error = n;
        if (n > 0) atomic_store(&b->ready, d->to += (size_t)n);
        return n > 0;
    }
    const size_t ready = atomic_load(&b->ready), record = next_record(b->seal, ready);
    if (b->has_failed || !record || record > ready - d->from) return false;
    const size_t text = record - LENGTH - HKI_TAG;
    if (text > b->bytes - b->done) return false;
    b->has_failed = !take_record(b->seal, b->text + b->done);
    b->done += text;
    return true;
}

/* Returns the bytes of the whole records that it could decrypt to `to`, or -EBADMSG. */
static ssize_t read_batch(hki_seal *s, int fd, void *to, size_t bytes)
{
    hki_seal_direction *d = &s->in;
    move_to_front(d);
    batch b = {.seal = s, .fd = fd, .text = to, .ready = d->to};
    b.bytes = hki_min(bytes, (size_t)BATCH * TEXT);
    d->workers->run(d->workers->context, advance_read, &b, false);
    if (b.socket_error) s->read_error = b.socket_error;
    return b.has_failed ? -EBADMSG : (ssize_t)b.done;
}

ssize_t hki_seal_read(hki_seal *s, int fd, void *bytes, size_t n)
{
    hki_seal_direction *d = &s->in;
    if (s->text == s->text_end) {
        ssize_t r = d->workers && n >= 2 * TEXT && !s->read_error ? read_batch(s, fd, bytes, n) : 0;
        if (r) return r;
        r = receive(s, fd);
        if (!r) set_nonce(s, d);
        if (r <= 0) return r;
        uint8_t *sealed = d->buffer + d->from + LENGTH;
        const size_t text = hki_get32(sealed - LENGTH);
        /* At once to where it belongs, if all of it does. */
        if (!take_record(s, text <= n ? bytes : sealed)) return -EBADMSG;
        if (text <= n) return (ssize_t)text;
        s->text = (size_t)(sealed - d->buffer);
        s->text_end = s->text + text;
    }
    n = hki_min(n, s->text_end - s->text);
    memcpy(bytes, d->buffer + s->text, n);
    s->text += n;
    return (ssize_t)n;
}

ssize_t hki_seal_read_any(hki_seal *s, int fd, void *bytes, size_t n)
{
    return s ? hki_seal_read(s, fd, bytes, n) : hki_sock_read(fd, bytes, n);
}
