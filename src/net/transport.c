/* SPDX-License-Identifier: Apache-2.0 */
#include "net/transport.h"

/* NULL: any, or there is none of that number. */
static const hki_transport *numbered(uint32_t wanted)
{
    for (uint32_t i = 0; wanted && hki_transports[i]; i++)
        if (hki_transports[i]->id == wanted) return hki_transports[i];
    return NULL;
}

const char *hki_transport_name(uint32_t wanted)
{
    const hki_transport *t = numbered(wanted);
    return t ? t->name : wanted ? NULL : "auto";
}

const hki_transport *hki_transport_of(hki_reach reach, uint32_t wanted)
{
    const hki_transport *best = numbered(wanted);
    if (best && best->reach == reach) return best;
    best = NULL;
    for (const hki_transport *const *t = hki_transports; *t; t++)
        if ((*t)->reach == reach && (!best || (*t)->preference > best->preference)) best = *t;
    HKI_ASSERT(best);
    return best;
}

bool hki_transport_allowed(hki_reach reach, uint32_t wanted)
{
    const hki_transport *t = numbered(wanted);
    return !t || t->reach == reach;
}

bool hki_transport_shares_memory(uint32_t wanted, bool several_hosts)
{
    return hki_transport_allowed(HKI_WITHIN_HOST, wanted) ||
           (several_hosts && hki_transport_of(HKI_BETWEEN_HOSTS, wanted)->keeps_shm);
}
