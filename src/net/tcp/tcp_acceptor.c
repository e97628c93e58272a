/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_acceptor.h"

#include "os/os.h"

#include <errno.h>

#define IN_A_ROW 64 /* then the owner has its turn again */

hki_acceptor *hki_acceptor_new(uint32_t capacity, hki_release_fn *release, void *owner)
{
    hki_acceptor *a = hki_alloc(sizeof *a + capacity * sizeof *a->pending);
    if (!a) return NULL;
    *a = (hki_acceptor){.owner = owner, .release = release, .capacity = capacity};
    a->keys = hki_map_keys(capacity * sizeof *a->keys);
    if (a->keys) return a;
    hki_free(a);
    return NULL;
}

void hki_acceptor_free(hki_acceptor *a)
{
    if (!a) return;
    hki_acceptor_expire(a, UINT64_MAX);
    hki_unmap_keys(a->keys, a->capacity * sizeof *a->keys);
    hki_free(a);
}

void hki_pending_remove(hki_pending *p, bool keeps_fd)
{
    p->acceptor->release(p, keeps_fd);
    p->acceptor->n--;
    explicit_bzero(p->keys, sizeof *p->keys);
    *p = (hki_pending){.fd = -1};
}

static bool is_evicted_before(const hki_pending *x, const hki_pending *y)
{
    return x->is_credible != y->is_credible ? y->is_credible : x->since_us < y->since_us;
}

hki_pending *hki_acceptor_oldest(hki_acceptor *a)
{
    hki_pending *oldest = NULL;
    for (hki_pending *p = a->pending; p < a->pending + a->used; p++)
        if (p->fd >= 0 && (!oldest || is_evicted_before(p, oldest))) oldest = p;
    return oldest;
}

hki_pending *hki_acceptor_add(hki_acceptor *a, int fd)
{
    if (a->n == a->capacity) hki_pending_remove(hki_acceptor_oldest(a), false);
    uint32_t i = 0;
    while (i < a->used && a->pending[i].fd >= 0)
        i++;
    a->used += i == a->used;
    a->n++;
    a->pending[i] =
        (hki_pending){.acceptor = a, .fd = fd, .since_us = hki_now_us(), .keys = &a->keys[i]};
    return &a->pending[i];
}

void hki_acceptor_expire(hki_acceptor *a, uint64_t now_us)
{
    for (hki_pending *p = a->pending; a->n && p < a->pending + a->used; p++)
        if (p->fd >= 0 && now_us > p->since_us + HKI_PENDING_US) hki_pending_remove(p, false);
}

int hki_accept_each(int listener, bool (*take)(void *, int), bool (*make_room)(void *), void *owner)
{
    for (int i = 0; i < IN_A_ROW; i++) {
        int fd = hki_accept(listener);
        if (hki_no_descriptor(fd) && !hki_poll_fd(listener, false, 0))
            break; /* the kernel says so before it looks */
        if (hki_no_descriptor(fd) && make_room && make_room(owner)) fd = hki_accept(listener);
        if (fd < 0 || !take(owner, fd)) return fd;
    }
    return -EAGAIN;
}

static hki_reading read_message(int fd, uint8_t *message, size_t *got, size_t bytes)
{
    while (*got < bytes) {
        const ssize_t n = hki_sock_read(fd, message + *got, bytes - *got);
        if (n <= 0) return n ? HKI_READ_GONE : HKI_READ_MORE;
        *got += (size_t)n;
    }
    return HKI_READ_ALL;
}

hki_reading hki_pending_read(hki_pending *p, size_t bytes)
{
    HKI_ASSERT(bytes <= sizeof p->first);
    return read_message(p->fd, p->first, &p->first_bytes, bytes);
}

bool hki_pending_answer(hki_pending *p, const uint8_t key[HKI_KEY], uint8_t version)
{
    const uint8_t payload[HKI_NOISE_ANSWER] = {version};
    uint8_t secret[HKI_KEY], two[HKI_NOISE_2];
    hki_noise noise;
    if (hki_noise_hear(&noise, key, p->first)) {
        hki_random(secret, sizeof secret);
        p->is_credible = hki_noise_answer(&noise, secret, payload, two, p->keys);
        explicit_bzero(secret, sizeof secret);
    }
    explicit_bzero(&noise, sizeof noise);
    return p->is_credible && hki_sock_write(p->fd, two, sizeof two) == sizeof two;
}

hki_reading hki_pending_confirm(hki_pending *p)
{
    const hki_reading r = read_message(p->fd, p->third, &p->third_bytes, sizeof p->third);
    return r != HKI_READ_ALL || hki_noise_admit(p->keys, p->third) ? r : HKI_READ_GONE;
}
