/* SPDX-License-Identifier: Apache-2.0
 * What strangers send before they have proven anything: no input is let in without the key. With
 * the key, the bytes that chance would not find are put right one after the other, so that each
 * step of the proof is reached. The same input is tried as sealed records and as an id. */
#include "bootstrap/stream.h"
#include "net/tcp/tcp_seal.h"
#include "os/os.h"
#include "target.h"

static const uint8_t key[HKI_KEY] = {1}, secret[HKI_KEY] = {2}, other[HKI_KEY] = {3};

/* The input as message 1, as message 2 and as message 3. */
static void exchange(const uint8_t *data, size_t size)
{
    uint8_t one[HKI_NOISE_1] = {0}, two[HKI_NOISE_2] = {0}, three[HKI_NOISE_3] = {0};
    uint8_t sent[HKI_NOISE_1], answered[HKI_NOISE_2], proof[HKI_NOISE_3], answer[HKI_NOISE_ANSWER];
    hki_noise dialer, listener;
    hki_noise_keys ours, theirs;
    memcpy(one, data, hki_min(size, sizeof one));
    memcpy(two, data, hki_min(size, sizeof two));
    memcpy(three, data, hki_min(size, sizeof three));
    MUST(!hki_noise_hear(&listener, key, one));
    /* The input is the hello of a rank that knows the key. */
    hki_noise_dial(&dialer, key, secret, one, sent);
    MUST(hki_noise_hear(&listener, key, sent));
    MUST(hki_noise_answer(&listener, other, one, answered, &theirs));
    MUST(!hki_noise_admit(&theirs, three));
    hki_noise misled;
    hki_noise_dial(&misled, key, secret, one, sent);
    MUST(!hki_noise_finish(&misled, two, answer, proof, &ours));
    MUST(hki_noise_finish(&dialer, answered, answer, proof, &ours));
    MUST(!memcmp(answer, one, sizeof answer) && hki_noise_admit(&theirs, proof));
}

static void keep_socket(hki_pending *p, bool keeps_fd) {}

/* The input arrives on a socket: where ranks meet, and as records of a link that is encrypted. */
static void arrive(const uint8_t *data, size_t size)
{
    hki_proof proof = {.has_crypto = true, .file = HKI_USER_SECRET, .known = true, .key = {1}};
    const hki_noise_keys keys = {{1}, {2}};
    uint8_t text[256];
    int fd[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fd)) return;
    char refusal[HKI_RENDEZVOUS_TEXT];
    hki_stream stream = {.fd = fd[0]};
    hki_acceptor *acceptor = hki_acceptor_new(1, keep_socket, NULL);
    MUST(acceptor);
    hki_pending *pending = hki_acceptor_add(acceptor, fd[0]);
    hki_sock_write(fd[1], data, size);
    MUST(hki_stream_accept(&stream, pending, &proof, refusal) != HKI_READ_ALL);
    hki_acceptor_free(acceptor);
    stream = (hki_stream){.fd = fd[0], .seal = hki_seal_new_small(&keys)};
    MUST(stream.seal);
    hki_sock_write(fd[1], data, size);
    MUST(hki_stream_read(&stream, text, sizeof text) != HKI_READ_ALL);
    while (hki_sock_read(fd[0], text, sizeof text) > 0) {
    }
    hki_seal *seal = hki_seal_new(HKI_CHACHA, &keys);
    hki_sock_write(fd[1], data, size);
    MUST(!seal || hki_seal_read(seal, fd[0], text, sizeof text) <= 0);
    hki_seal_free(seal);
    hki_stream_close(&stream);
    hki_close(fd[1]);
}

static void read_id(const uint8_t *data, size_t size)
{
    hk_id id = {0};
    hki_rendezvous_address address;
    memcpy(id.bytes, data, hki_min(size, sizeof id.bytes));
    if (!hki_id_read(&id, &address)) return;
    MUST(address.ips <= HKI_RENDEZVOUS_IPS && memchr(address.shown, 0, sizeof address.shown));
    for (int i = 0; i < HKI_RENDEZVOUS_IPS; i++)
        MUST(memchr(address.ip[i], 0, sizeof address.ip[i]) != NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    MUST(hki_crypto_load());
    if (!size) return 0;
    exchange(data, size);
    arrive(data, size);
    read_id(data, size);
    return 0;
}
