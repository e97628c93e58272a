/* SPDX-License-Identifier: Apache-2.0 */
#include "net/tcp/tcp_connector.h"

#include "os/os.h"

#define SLOTS 1024

_Static_assert(HKI_HELLO == HKI_NOISE_HELLO, "a hello begins message 1");

typedef struct hki_connector_slot {
    atomic_bool is_used;
    bool has_own_mapping;
    hki_noise noise;
} hki_connector_slot;

/* One mapping for the process saves four system calls and a page fault per handshake. A forked
 * child finds it zeroed, and so all slots free. */
static hki_connector_slot *slots;

static void map_slots(void) { slots = hki_map_keys(SLOTS * sizeof *slots); }

static hki_connector_slot *take_slot(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, map_slots);
    for (size_t i = 0; slots && i < SLOTS; i++)
        if (!atomic_load(&slots[i].is_used) && !atomic_exchange(&slots[i].is_used, true))
            return &slots[i];
    hki_connector_slot *slot = hki_map_keys(sizeof *slot);
    if (slot) slot->has_own_mapping = true;
    return slot;
}

void hki_connector_cancel(hki_connector *c)
{
    hki_connector_slot *slot = c->slot;
    c->slot = NULL;
    if (!slot) return;
    if (slot->has_own_mapping) return hki_unmap_keys(slot, sizeof *slot);
    explicit_bzero(&slot->noise, sizeof slot->noise);
    atomic_store(&slot->is_used, false);
}

/* The buffer of a new socket takes any handshake message whole. */
static bool send_message(int fd, const uint8_t *message, size_t bytes)
{
    return !bytes || hki_sock_write(fd, message, bytes) == (ssize_t)bytes;
}

static hki_connect_state send_hello(hki_connector *c, int fd, const hki_connect_request *request)
{
    uint8_t secret[HKI_KEY], one[HKI_NOISE_1];
    *c = (hki_connector){.error = -hki_tcp_connected(fd)};
    if (c->error) return c->error == EINPROGRESS ? HKI_CONNECT_PENDING : HKI_CONNECT_UNREACHABLE;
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

static hki_connect_state read_reply(hki_connector *c, int fd, bool confirms, hki_noise_keys *keys)
{
    uint8_t three[HKI_NOISE_3];
    const ssize_t n = hki_sock_read(fd, c->reply + c->reply_bytes, HKI_NOISE_2 - c->reply_bytes);
    if (n < 0) return HKI_CONNECT_REJECTED;
    c->reply_bytes += (size_t)n;
    if (c->reply_bytes < HKI_NOISE_2) return HKI_CONNECT_AUTHENTICATING;
    c->answered = hki_noise_finish(&c->slot->noise, c->reply, c->payload, three, keys);
    return c->answered && (!confirms || send_message(fd, three, sizeof three))
               ? HKI_CONNECT_DONE
               : HKI_CONNECT_REJECTED;
}

hki_connect_state hki_connector_advance(hki_connector *c, int fd,
                                        const hki_connect_request *request, hki_noise_keys *keys)
{
    const hki_connect_state state = c->slot ? read_reply(c, fd, !request->omits_confirmation, keys)
                                            : send_hello(c, fd, request);
    if (state != HKI_CONNECT_AUTHENTICATING) hki_connector_cancel(c);
    return state;
}

hki_connect_state hki_connector_advance_to_rank(hki_connector *c, int fd, const hki_hello *hello,
                                                const hki_job *job, hki_seal **seal)
{
    hki_connect_request request = {.plain_bytes = HKI_HELLO,
                                   .key = job && job->name ? job->key : NULL};
    hki_noise_keys keys;
    hki_hello_pack(hello, request.hello);
    hki_connect_state state = hki_connector_advance(c, fd, &request, &keys);
    if (state == HKI_CONNECT_DONE && seal && job && job->cipher) {
        *seal = hki_seal_new(job->cipher, &keys);
        if (!*seal) state = HKI_CONNECT_REJECTED;
    }
    explicit_bzero(&keys, sizeof keys);
    return state;
}
