/* SPDX-License-Identifier: Apache-2.0
 *
 * Lets a decoupled call (tune/decoupling.h) pass pending collectives, as Gloo's second thread does.
 * One call of Gloo can be several here, such as a coalesced one. The call moves to
 * HKI_OVERTAKING_CHANNEL and sends there. Each rank decides this alone, so a receiver polls that
 * channel too. The engine's lock is held. */
#ifndef HKI_OVERTAKING_H
#define HKI_OVERTAKING_H

#include "net/part_port.h"

struct hk_request;
struct hki_tasks;

typedef struct hki_overtaking {
    uint64_t newest;        /* the last call that may overtake */
    uint64_t seq, since_us; /* the oldest collective has not advanced since then, */
    uint32_t steps;         /* from this many steps */
    uint8_t home;           /* the channel that the overtaking call was assigned to */
    bool is_seen;           /* some peer is known to overtake */
} hki_overtaking;

/* The endpoint of a decoupled call. Its "worker channel" is the overtaking one. */
typedef struct hki_call_port {
    hki_part_port part;
    hki_port_ops ops;
    const struct hk_request *task;
    bool is_gated; /* see hki_entry */
} hki_call_port;

/* `lanes` has a byte for each rank. */
void hki_call_port_init(hki_call_port *, void *lanes);
/* Puts the port under a task's run, which may have done steps on its channel's own endpoint. */
void hki_call_port_attach(hki_call_port *, struct hk_request *);
/* Returns whether a decoupled task may send while it is queued behind `before`, although it may yet
 * move. */
bool hki_may_send_before_overtaking(const struct hk_request *, const struct hk_request *before);
/* Moves a queued call that may overtake, if the oldest collective is stuck. */
void hki_overtake(struct hki_tasks *);
/* Returns whether a channel's head must not start yet, because it could read the messages of the
 * earlier call that is overtaking. There must be an overtaking call. */
bool hki_awaits_overtaker(const struct hk_request *);

#endif
