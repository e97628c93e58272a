/* SPDX-License-Identifier: Apache-2.0 */
#include "plans/choice.h"

#include "comm/comm.h"
#include "os/os.h"
#include "plan/reduction.h"
#include "tune/predict.h"
#include "tune/window.h"

hki_choice hki_choice_of(hk_comm *comm, hki_op op, size_t count, hk_dtype dtype, hk_redop redop,
                         const char *wire)
{
    hki_choice choice = {.call = hki_comm_call(comm)};
    hki_call *c = &choice.call;
    char error[160];
    c->op = op;
    c->dtype = dtype;
    c->redop = redop;
    c->count = count;
    if (hki_op_reduces(op) && !hki_redop_resolve(redop, c->ranks, &c->red)) return choice;
    const hki_wish wish = comm->settings.forced.by_op[op];
    if (!hki_wire_choose(comm, wire, wish, c))
        hki_cache_choose(&comm->tasks.cache, c, wish, &choice.algo, error);
    return choice;
}

double hki_choice_predict_us(const hk_comm *comm, hki_choice choice)
{
    hki_call *c = &choice.call;
    hki_rates rates = hki_rates_of(comm->layout);
    const hki_cache *cache = &comm->tasks.cache;
    if (cache->link) rates.link_ps = 1000000 / cache->link;
    if (comm->routes.shape.oversubscribed) rates.cpus = hki_cpus();
    if (!choice.algo) return 0;
    const uint32_t slots = hki_window_slots(choice.algo, c, cache->where, cache->slot_bytes);
    const size_t bytes = hki_window_slot_bytes(slots, c->slots, cache->slot_bytes);
    c->slots = slots;
    const uint64_t ns = hki_predict_call(choice.algo, c, hki_message_bytes(c, cache->link, bytes),
                                         &rates);
    return ns == UINT64_MAX ? 0 : (double)ns / 1000;
}
