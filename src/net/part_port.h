/* SPDX-License-Identifier: Apache-2.0
 *
 * The endpoint of one part of a split call (docs/internals/design.md). A sender uses the part's
 * worker channel, or else the call's usual channel, and tells nobody. So a receiver polls both
 * until the first message of its call arrives. The caller owns all memory, and sets the fields. */
#ifndef HKI_PART_PORT_H
#define HKI_PART_PORT_H

#include "net/lane.h"

typedef enum __attribute__((packed)) hki_part_channel {
    HKI_NO_CHANNEL,
    HKI_USUAL_CHANNEL,
    HKI_WORKER_CHANNEL
} hki_part_channel;

typedef struct hki_part_port {
    hki_port port;
    /* NULL: this rank lacks that channel, or the part may not use it now. */
    hki_port *channel[HKI_WORKER_CHANNEL + 1];
    hki_part_channel out; /* must be usable whenever the part runs */
    hki_part_channel *in; /* by rank; zero at the start */
    uint64_t fingerprint; /* of the call */
    uint64_t mark;        /* of the last zero-copy send; zero at the start */
    bool has_origins;     /* see base/origin.h */
} hki_part_port;

/* Has only the functions that the event-driven executor calls. */
extern const hki_port_ops hki_part_port_ops;

#endif
