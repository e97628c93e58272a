/* SPDX-License-Identifier: Apache-2.0
 *
 * A network of switches: a fat tree, of which a star is the
 * smallest. A switch at the edge has `hosts_per_switch` hosts and `uplinks` links to the switches
 * above. Further up there are as many links down as up. A message goes up as far as necessary, and
 * its destination determines the way, so that messages to different hosts meet as little as
 * possible.
 *
 * A link has one direction. Whoever makes a network owns it, and nothing changes it. */
#ifndef HKI_FABRIC_H
#define HKI_FABRIC_H

#include "base/base.h"

enum {
    HKI_FABRIC_LEVELS = 20, /* of 2^20 hosts, two on each switch */
    HKI_FABRIC_PATH = 2 * HKI_FABRIC_LEVELS
};

/* Level 0 are the links of hosts, level 1 those of switches at the edge, and so on. */
typedef struct hki_fabric {
    uint32_t hosts, levels, links;
    struct {
        uint32_t below;   /* hosts below one of its groups of switches */
        uint32_t uplinks; /* of a group */
        uint32_t groups;
        uint32_t first; /* link; those up come first */
    } level[HKI_FABRIC_LEVELS];
} hki_fabric;

typedef struct hki_fabric_place {
    uint32_t level;
    uint32_t group, number; /* of which host or group, and which of its links */
    bool down;              /* towards the hosts */
} hki_fabric_place;

/* With 0 hosts per switch, all are on one. */
void hki_fabric_init(hki_fabric *, uint32_t hosts, uint32_t hosts_per_switch, uint32_t uplinks);
/* Fills link[] and returns how many there are on the way between two hosts. */
uint32_t hki_fabric_path(const hki_fabric *, uint32_t from, uint32_t to,
                         uint32_t link[HKI_FABRIC_PATH]);
hki_fabric_place hki_fabric_link(const hki_fabric *, uint32_t link);

#endif
