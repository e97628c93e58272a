/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_seal.h"

#include "base/wire.h"
#include "os/os.h"

#include <errno.h>

/* A record: the bytes of its text, which are proven but not hidden; the sealed text; its tag. */
#define LENGTH 4
#define TEXT 131072
#define AHEAD 4096 /* bytes that are read before the length of a record is known */

/* Keys are used for one cipher only. */
static void derive(const hki_sodium *sodium, const hki_cipher *cipher, const uint8_t key[HKI_KEY],
                   uint8_t out[HKI_KEY])
{
    sodium->hmac_sha256(out, (const uint8_t *)cipher->name, strlen(cipher->name), key);
}

/* LeakSanitizer, if the program has it, would miss the pointers to the contexts in mapped memory.
 */
extern void add_leak_roots(const void *, size_t) __asm__("__lsan_register_root_region")
    __attribute__((weak));
extern void remove_leak_roots(const void *, size_t) __asm__("__lsan_unregister_root_region")
    __attribute__((weak));

static size_t mapping_bytes(size_t max_text_bytes)
{
    return sizeof(hki_seal) + 2 * HKI_SEAL_BUFFER(max_text_bytes);
}

static void init(hki_seal *s, uint8_t *buffers, size_t max_text_bytes, const hki_sodium *sodium,
                 const hki_cipher *cipher, const hki_noise_keys *keys)
{
    *s = (hki_seal){.cipher = cipher, .max_text_bytes = max_text_bytes};
    s->out.buffer = buffers;
    s->in.buffer = buffers + HKI_SEAL_BUFFER(max_text_bytes);
    derive(sodium, cipher, keys->out, s->out.key);
    derive(sodium, cipher, keys->in, s->in.key);
}

void hki_seal_init_small(hki_small_seal *s, const hki_sodium *sodium, const hki_noise_keys *keys)
{
    init(&s->seal, s->buffers, HKI_SMALL_RECORD, sodium, &sodium->chacha, keys);
}

static hki_seal *create(size_t max_text_bytes, const hki_sodium *sodium, const hki_cipher *cipher,
                        const hki_noise_keys *keys)
{
    hki_seal *s = hki_map_keys(mapping_bytes(max_text_bytes));
    if (!s) return NULL;
    if (add_leak_roots) add_leak_roots(s, sizeof *s);
    init(s, (uint8_t *)(s + 1), max_text_bytes, sodium, cipher, keys);
    if (!cipher->context_new) return s;
    s->out.context = cipher->context_new();
    s->in.context = cipher->context_new();
    if (s->out.context && s->in.context) return s;
    hki_seal_free(s);
    return NULL;
}

hki_seal *hki_seal_new(const hki_sodium *sodium, const hki_cipher *cipher,
                       const hki_noise_keys *keys)
{
    return create(TEXT, sodium, cipher, keys);
}

hki_seal *hki_seal_new_small(const hki_sodium *sodium, const hki_noise_keys *keys)
{
    return create(HKI_SMALL_RECORD, sodium, &sodium->chacha, keys);
}

void hki_seal_free(hki_seal *s)
{
    if (!s) return;
    if (s->cipher->context_free) {
        s->cipher->context_free(s->out.context);
        s->cipher->context_free(s->in.context);
    }
    if (remove_leak_roots) remove_leak_roots(s, sizeof *s);
    hki_unmap_keys(s, mapping_bytes(s->max_text_bytes));
}

bool hki_seal_unsent(const hki_seal *s) { return s->out.from < s->out.to; }

bool hki_seal_flush(hki_seal *s, int fd)
{
    while (hki_seal_unsent(s)) {
        const ssize_t n = hki_sock_write(fd, s->out.buffer + s->out.from, s->out.to - s->out.from);
        if (n <= 0) return false;
        s->out.from += (size_t)n;
    }
    return true;
}

ssize_t hki_seal_write2(hki_seal *s, int fd, const void *a, size_t an, const void *b, size_t bn)
{
    hki_seal_direction *d = &s->out;
    uint8_t nonce[16], *text = d->buffer + LENGTH;
    const size_t first = hki_min(an, s->max_text_bytes), n = hki_min(an + bn, s->max_text_bytes);
    if (!hki_seal_flush(s, fd)) {
        const ssize_t r = hki_sock_write(fd, d->buffer + d->from, d->to - d->from);
        if (r > 0) d->from += (size_t)r;
        return r < 0 ? r : 0;
    }
    if (!n) return 0;
    /* One piece is sealed on its way into the buffer, two are copied there first. */
    if (n > first) {
        memcpy(text, a, first);
        memcpy(text + first, b, n - first);
        a = text;
    }
    hki_put32(d->buffer, (uint32_t)n);
    hki_noise_count(d->records++, nonce);
    if (s->cipher->seal(text, text + n, NULL, a, n, d->buffer, LENGTH, d->context, nonce, d->key))
        return -EIO;
    d->from = 0;
    d->to = LENGTH + n + s->cipher->tag_bytes;
    const ssize_t r = hki_sock_write(fd, d->buffer, d->to); /* what remains is sent later */
    d->from = r < 0 ? d->to : (size_t)r;
    return r < 0 ? r : (ssize_t)n; /* after an error, a reopened link sends these bytes */
}

/* The bytes of the next record. 0: its length has not come; SIZE_MAX: it is none. */
static size_t next_record(const hki_seal *s)
{
    const hki_seal_direction *d = &s->in;
    if (d->to - d->from < LENGTH) return 0;
    const uint32_t text = hki_get32(d->buffer + d->from);
    return text && text <= s->max_text_bytes ? LENGTH + text + s->cipher->tag_bytes : SIZE_MAX;
}

static bool is_there(const hki_seal *s, size_t record)
{
    return record && s->in.to - s->in.from >= record;
}

bool hki_seal_unread(const hki_seal *s)
{
    return s->text < s->text_end || is_there(s, next_record(s));
}

/* Reads until a whole record is there. 1, 0 if it would block, or -errno. Of a large one it reads
 * no more than that, and the next length, so that little has to be moved to the front. */
static ssize_t receive(hki_seal *s, int fd)
{
    hki_seal_direction *d = &s->in;
    for (;;) {
        const size_t record = next_record(s);
        if (record == SIZE_MAX) return -EBADMSG;
        if (is_there(s, record)) return 1;
        if (d->from) {
            memmove(d->buffer, d->buffer + d->from, d->to - d->from);
            d->to -= d->from;
            d->from = 0;
        }
        const size_t most = hki_max(record + LENGTH, AHEAD);
        const ssize_t n = hki_sock_read(fd, d->buffer + d->to, most - d->to);
        if (n <= 0) return n;
        d->to += (size_t)n;
    }
}

ssize_t hki_seal_read(hki_seal *s, int fd, void *bytes, size_t n)
{
    hki_seal_direction *d = &s->in;
    if (s->text == s->text_end) {
        uint8_t nonce[16];
        const ssize_t r = receive(s, fd);
        if (r <= 0) return r;
        uint8_t *record = d->buffer + d->from, *sealed = record + LENGTH;
        const size_t text = hki_get32(record);
        uint8_t *to = text <= n ? bytes
                                : sealed; /* at once to where it belongs, if all of it does */
        hki_noise_count(d->records++, nonce);
        if (s->cipher->open(to, d->context, sealed, text, sealed + text, record, LENGTH, nonce,
                            d->key))
            return -EBADMSG;
        d->from += LENGTH + text + s->cipher->tag_bytes;
        if (to == bytes) return (ssize_t)text;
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
