/* SPDX-License-Identifier: Apache-2.0
 * The transport within a host: ranks map each other's segments. The lane of a rank to itself uses
 * it too. */
#include "net/shm/shm_area.h"

#include "os/os.h"

#define PUTTING_US 1000000 /* for a put into this rank's memory to end, when it fails */

/* A dead rank puts nothing any more, whatever it was about. */
static bool is_putting(const hki_shm_area *a, uint32_t rank)
{
    const hki_bulletin *its = a->there[rank];
    hki_view *v = a->peers[rank]->view;
    for (size_t k = 0; its && k < HKI_COUNT(its->putting); k++)
        if (atomic_load(&its->putting[k])) return !v || hki_view_lives(v);
    return false;
}

static void await_puts(void *context, bool keeps_p2p)
{
    const hki_shm_area *a = context;
    /* Who puts into our buffers has not seen this yet; a moment later none does. */
    const uint64_t until = hki_now_us() + PUTTING_US;
    for (uint32_t r = 0; r < a->shape.ranks; r++)
        while (r != a->shape.rank && is_putting(a, r)) {
            if (hki_now_us() >= until) {
                a->segment->has_late_writer = true;
                return;
            }
            hki_yield();
        }
}

static hki_port *port(void *area, uint32_t channel) { return hki_shm_port(area, channel); }

const hki_transport hki_transport_shm = {
    .id = HKI_TRANSPORT_SHM,
    .name = "shm",
    .summary = "memory that the ranks of a host share",
    .title = "shared memory",
    .reach = HKI_WITHIN_HOST,
    .preference = 1,
    .port = port,
    .revoke = await_puts,
};
