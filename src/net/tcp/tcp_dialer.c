/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_dialer.h"

#include "os/os.h"

#include <errno.h>

#define SLOTS 1024

_Static_assert(HKI_HELLO == HKI_NOISE_HELLO, "a hello begins message 1");

typedef struct hki_dialer_slot {
    atomic_bool is_used;
    bool has_own_mapping;
    hki_noise noise;
} hki_dialer_slot;

/* One mapping for the process saves four system calls and a page fault per handshake. A forked
 * child finds it zeroed, and so all slots free. */
static hki_dialer_slot *slots;

static void map_slots(void) { slots = hki_map_keys(SLOTS * sizeof *slots); }

static hki_dialer_slot *take_slot(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, map_slots);
    for (size_t i = 0; slots && i < SLOTS; i++)
        if (!atomic_load(&slots[i].is_used) && !atomic_exchange(&slots[i].is_used, true))
            return &slots[i];
    hki_dialer_slot *slot = hki_map_keys(sizeof *slot);
    if (slot) slot->has_own_mapping = true;
    return slot;
}

void hki_dialer_cancel(hki_dialer *c)
{
    hki_dialer_slot *slot = c->slot;
    c->slot = NULL;
    if (!slot) return;
    hki_noise_end(&slot->noise);
    if (slot->has_own_mapping) return hki_unmap_keys(slot, sizeof *slot);
    atomic_store(&slot->is_used, false);
}

int hki_dialer_adopt(hki_dialer *c, int fd)
{
    c->state = HKI_CONNECT_PENDING;
    c->since_us = hki_now_us();
    c->answered = false;
    c->reply_bytes = 0;
    return fd;
}

int hki_dialer_next(hki_dialer *c, const hki_address_list *list)
{
    c->current = list->n ? c->next++ % list->n : 0;
    if (c->attempts++ && !c->current) c->connect_us = hki_min(2 * c->connect_us, HKI_CONNECT_US);
    const int fd = list->n ? hki_tcp_dial(list->ip[c->current], list->port) : -EADDRNOTAVAIL;
    if (fd < 0) hki_dialer_record_error(c, -fd);
    return hki_dialer_adopt(c, fd);
}

uint64_t hki_dialer_deadline_us(const hki_dialer *c)
{
    if (c->state == HKI_CONNECT_PENDING) return c->since_us + c->connect_us;
    return c->answer_us ? c->since_us + c->answer_us : UINT64_MAX;
}

/* ICMP is rate-limited, so a timeout must not replace its more specific error. */
void hki_dialer_record_error(hki_dialer *c, int error)
{
    c->error = error;
    if (!c->current && (!c->first_error || error != ETIMEDOUT)) c->first_error = error;
}

/* The buffer of a new socket takes any handshake message whole. */
static bool send_message(int fd, const uint8_t *message, size_t bytes)
{
    return !bytes || hki_sock_write(fd, message, bytes) == (ssize_t)bytes;
}

static hki_connect_state send_hello(hki_dialer *c, int fd, const hki_connect_request *request)
{
    uint8_t secret[HKI_KEY], one[HKI_NOISE_1];
    const int error = -hki_tcp_connected(fd);
    if (error == EINPROGRESS) return HKI_CONNECT_PENDING;
    if (error) {
        hki_dialer_record_error(c, error);
        return HKI_CONNECT_UNREACHABLE;
    }
    c->since_us = hki_now_us();
    if (!request->key)
        return send_message(fd, request->hello, request->plain_bytes) ? HKI_CONNECT_DONE
                                                                      : HKI_CONNECT_REJECTED;
    c->slot = take_slot();
    if (!c->slot) return HKI_CONNECT_REJECTED;
    hki_random(secret, sizeof secret);
    hki_noise_dial(&c->slot->noise, request->key, secret, request->hello, one);
    explicit_bzero(secret, sizeof secret);
    return send_message(fd, one, sizeof one) ? HKI_CONNECT_AUTHENTICATING : HKI_CONNECT_REJECTED;
}

static hki_connect_state read_reply(hki_dialer *c, int fd, const hki_connect_request *request,
                                    hki_seal **seal)
{
    uint8_t three[HKI_NOISE_3];
    hki_noise_keys keys;
    const ssize_t n = hki_sock_read(fd, c->reply + c->reply_bytes, HKI_NOISE_2 - c->reply_bytes);
    if (n < 0) return HKI_CONNECT_REJECTED;
    c->reply_bytes += (size_t)n;
    if (c->reply_bytes < HKI_NOISE_2) return HKI_CONNECT_AUTHENTICATING;
    c->answered = hki_noise_finish(&c->slot->noise, c->reply, c->payload, three, &keys);
    const bool is_open = c->answered &&
                         (request->omits_confirmation || send_message(fd, three, sizeof three));
    if (is_open && seal)
        *seal = request->cipher ? hki_seal_new(request->cipher, &keys) : hki_seal_new_small(&keys);
    explicit_bzero(&keys, sizeof keys);
    return is_open && (!seal || *seal) ? HKI_CONNECT_DONE : HKI_CONNECT_REJECTED;
}

hki_connect_state hki_dialer_advance(hki_dialer *c, int fd, const hki_connect_request *request,
                                     hki_seal **seal)
{
    c->state = c->slot ? read_reply(c, fd, request, seal) : send_hello(c, fd, request);
    if (c->state != HKI_CONNECT_AUTHENTICATING) hki_dialer_cancel(c);
    return c->state;
}

hki_connect_request hki_rank_request(const hki_hello *hello, const hki_job *job)
{
    hki_connect_request request = {.plain_bytes = HKI_HELLO,
                                   .key = job && job->name ? job->key : NULL,
                                   .cipher = job ? job->cipher : 0};
    hki_hello_pack(hello, request.hello);
    return request;
}
