/* SPDX-License-Identifier: Apache-2.0
 *
 * Who connects waits at the door until it has said who it is, and proven it if the job wants that.
 * There are few places, and a new connection takes that of the oldest. Nothing is allocated for it,
 * and it changes nothing. Then it becomes a link (tcp_link.h), whose inbox has its hello.
 *
 * The engine's lock guards all of it. */
#ifndef HKI_TCP_DOOR_H
#define HKI_TCP_DOOR_H

#include "net/tcp/tcp_link.h"
#include "secure/noise.h"

#define HKI_GUESTS 64

/* In a mapping for keys. A forked child finds nothing there, but closes the descriptors. */
typedef struct hki_guest_proof {
    hki_noise noise;
    hki_noise_keys keys;
} hki_guest_proof;

typedef struct hki_guest {
    hki_tcp *tcp;
    int fd;      /* -1: this place is free */
    bool spared; /* has the descriptor that was kept back */
    uint64_t since_us;
    bool ignored; /* it proves nothing: it waits until its time is up, and learns nothing */
    bool heard;   /* message 1 was right, and has been answered */
    size_t got;   /* of message 1 or, once that was answered, of message 3 */
    uint8_t first[HKI_NOISE_1], third[HKI_NOISE_3]; /* the first begins with its hello */
    hki_guest_proof *proof;
} hki_guest;

struct hki_door {
    hki_guest guests[HKI_GUESTS];
    uint32_t n; /* who waits */
    hki_guest_proof *proofs;
};

/* NULL without memory. */
hki_door *hki_door_open(hki_tcp *);
/* Closes all descriptors that wait there. forked: those of the parent, whose epoll set stays. */
void hki_door_close(hki_tcp *, bool forked);
/* Takes over a connection as if it had just been accepted. */
void hki_door_add(hki_tcp *, int fd);
/* Lets in all who have connected; true: there are some. */
bool hki_door_accept(hki_tcp *);
/* Who waits there has said something, or is gone. */
void hki_door_hear(hki_guest *);
/* Sends away who has waited for too long. */
void hki_door_sweep(hki_tcp *, uint64_t now_us);

#endif
