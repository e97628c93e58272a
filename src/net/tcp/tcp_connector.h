/* SPDX-License-Identifier: Apache-2.0
 *
 * The dialing side of every TCP connection: it waits for connect(), sends the hello and runs the
 * Noise handshake. The caller chooses the address, owns the socket and its timeout, and polls.
 *
 * No function blocks. Any thread may use a connector that it owns. */
#ifndef HKI_TCP_CONNECTOR_H
#define HKI_TCP_CONNECTOR_H

#include "net/tcp/frame.h"
#include "net/tcp/tcp_seal.h"
#include "secure/job.h"

typedef enum hki_connect_state {
    HKI_CONNECT_PENDING,        /* poll for writing */
    HKI_CONNECT_AUTHENTICATING, /* poll for reading */
    HKI_CONNECT_DONE,
    HKI_CONNECT_UNREACHABLE, /* connect() has failed with hki_connector.error */
    HKI_CONNECT_REJECTED     /* closed, answered with another key, or out of memory */
} hki_connect_state;

typedef struct hki_connect_request {
    uint8_t hello[HKI_NOISE_HELLO];
    const uint8_t *key;      /* NULL: there is no handshake */
    size_t plain_bytes;      /* of the hello, which are then sent alone */
    bool omits_confirmation; /* the listener closes without reading message 3 */
} hki_connect_request;

/* Starts zeroed. It holds no secret itself, and can be used again after a final state. */
typedef struct hki_connector {
    struct hki_connector_slot *slot; /* only while AUTHENTICATING */
    int error;
    bool answered;                     /* message 2 was authentic */
    uint8_t payload[HKI_NOISE_ANSWER]; /* of message 2 */
    uint8_t reply[HKI_NOISE_2];
    size_t reply_bytes;
} hki_connector;

/* Continues on a socket from hki_tcp_dial. With DONE and a key, it writes `keys`, which the caller
 * wipes. The request is read until the hello has been sent, except for `omits_confirmation`. */
hki_connect_state hki_connector_advance(hki_connector *, int fd, const hki_connect_request *,
                                        hki_noise_keys *keys);
/* Does the same for a rank's port. `job` may be NULL. With DONE, it sets `*seal` if the job
 * encrypts its traffic, unless `seal` is NULL. */
hki_connect_state hki_connector_advance_to_rank(hki_connector *, int fd, const hki_hello *,
                                                const hki_job *job, hki_seal **seal);
/* Abandons the handshake, if there is one, and wipes its keys. */
void hki_connector_cancel(hki_connector *);

#endif
