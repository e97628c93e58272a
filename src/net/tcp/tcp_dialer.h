/* SPDX-License-Identifier: Apache-2.0
 *
 * The dialing side of every TCP connection. It tries a list of addresses in turn, times each
 * attempt, sends the hello and runs the Noise handshake. The caller polls and closes the socket.
 *
 * No function blocks. Any thread may use a dialer that it owns. */
#ifndef HKI_TCP_DIALER_H
#define HKI_TCP_DIALER_H

#include "net/tcp/frame.h"
#include "net/tcp/tcp_seal.h"
#include "secure/job.h"

#define HKI_DIAL_ADDRESSES 20
#define HKI_CONNECT_US 2000000      /* for an address to accept a connection */
#define HKI_FIRST_CONNECT_US 250000 /* the same at first, where many addresses lead nowhere */

typedef struct hki_address_list {
    char ip[HKI_DIAL_ADDRESSES][64];
    uint32_t n;
    uint16_t port;
} hki_address_list;

typedef enum hki_connect_state {
    HKI_CONNECT_PENDING,        /* poll for writing */
    HKI_CONNECT_AUTHENTICATING, /* poll for reading */
    HKI_CONNECT_DONE,
    HKI_CONNECT_UNREACHABLE, /* connect() has failed with hki_dialer.error */
    HKI_CONNECT_REJECTED     /* closed, answered with another key, or out of memory */
} hki_connect_state;

typedef struct hki_connect_request {
    uint8_t hello[HKI_NOISE_HELLO];
    const uint8_t *key;      /* NULL: there is no handshake */
    size_t plain_bytes;      /* of the hello, which are then sent alone */
    hki_cipher cipher;       /* of the seal; 0: that of hki_seal_new_small */
    bool omits_confirmation; /* the listener closes without reading message 3 */
} hki_connect_request;

/* The caller sets the two limits, and zeroes the rest. It holds no secret itself. */
typedef struct hki_dialer {
    uint64_t connect_us; /* doubles with each pass over the list, up to HKI_CONNECT_US */
    uint64_t answer_us;  /* from the hello on, since a proxy accepts at any address; 0: no limit */
    uint32_t next, current; /* the next address modulo their count, and the attempt's */
    uint32_t attempts;
    hki_connect_state state;
    uint64_t since_us;      /* of the attempt, then of its hello */
    int error, first_error; /* errno of the attempt, and of the last one at the first address */
    struct hki_dialer_slot *slot;      /* only while AUTHENTICATING */
    bool answered;                     /* message 2 was authentic */
    uint8_t payload[HKI_NOISE_ANSWER]; /* of message 2 */
    uint8_t reply[HKI_NOISE_2];
    size_t reply_bytes;
} hki_dialer;

/* Begins an attempt at the next address. Returns its socket, or -errno. */
int hki_dialer_next(hki_dialer *, const hki_address_list *);
/* Begins an attempt on a socket that the other side has opened, and returns that. */
int hki_dialer_adopt(hki_dialer *, int fd);
/* Continues the attempt. With DONE and a key, it sets `*seal` unless that is NULL. The request is
 * read until the hello has been sent, except for its last two fields. */
hki_connect_state hki_dialer_advance(hki_dialer *, int fd, const hki_connect_request *,
                                     hki_seal **seal);
/* Returns when the attempt should be given up. */
uint64_t hki_dialer_deadline_us(const hki_dialer *);
void hki_dialer_record_error(hki_dialer *, int error);
/* Abandons the handshake, if there is one, and wipes its keys. */
void hki_dialer_cancel(hki_dialer *);

/* Returns the request for a rank's port. `job` may be NULL. */
hki_connect_request hki_rank_request(const hki_hello *, const hki_job *job);

#endif
