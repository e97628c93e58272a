/* SPDX-License-Identifier: Apache-2.0 */
#include "diag/history.h"

#include "diag/job_log.h"
#include "os/os.h"
#include "plan/call.h"

#define SAME_INTERRUPT_NS 10000000000ULL /* if many calls lie in between */

/* At exit this runs without the engine's lock. */
bool hki_history_is_interrupted(const hki_flight_record *r)
{
    return r->history.interrupt_ns && __atomic_load_n(&r->header.now.calls, __ATOMIC_RELAXED) <=
                                          r->history.interrupt_calls + HK_FLIGHT_CLEAN_UP_CALLS;
}

void hki_history_interrupt(hki_flight_record *r, int signal, uint64_t since_ns)
{
    hk_flight_history *h = &r->history;
    const uint64_t ns = hki_history_is_interrupted(r) ? HK_FLIGHT_CLEAN_UP_NS : SAME_INTERRUPT_NS;
    const bool is_new = !h->interrupt_ns || since_ns > h->interrupt_seen_ns + ns;
    if (is_new) h->calls_before_interrupt = r->header.now.calls;
    if (is_new || since_ns < h->interrupt_ns) {
        h->interrupt_ns = since_ns;
        h->interrupt_signal = (uint16_t)signal;
    }
    h->interrupt_seen_ns = hki_now_ns();
    h->interrupt_calls = r->header.now.calls;
}

/* The entry of the lowest priority is replaced. After a signal, earlier entries do not age. */
static double priority(const hki_flight_record *r, uint64_t first_ns, uint64_t last_ns,
                       uint64_t now_ns)
{
    if (!last_ns) return -1;
    if (hki_history_is_interrupted(r)) now_ns = r->history.interrupt_ns;
    if (first_ns >= now_ns) return 0;
    const uint64_t age_ns = now_ns - hki_min(now_ns, last_ns);
    return (double)(last_ns - first_ns) / (double)(age_ns + HK_FLIGHT_LONG_WAIT_NS);
}

static void log_stall(hki_flight_record *r, const hk_flight_comm *wait, uint64_t ns)
{
    char peer[80] = "";
    if (wait->peer.token)
        snprintf(peer, sizeof peer, " for rank %u (host %s)", wait->peer.rank, wait->peer.host);
    const bool is_creation = wait->call.signature.algorithm >= HK_FLIGHT_STORE_GROUP;
    hki_job_log_add(r, HK_FLIGHT_STALL, wait->call.comm + (uint32_t)wait->call.seq, ns,
                    "rank %u waited %.0f s in %s%s", r->header.rank, (double)ns / 1e9,
                    is_creation ? "new_group" : hki_op_name(wait->call.signature.op), peer);
}

void hki_history_add_wait(hki_flight_record *r, const hk_flight_comm *wait, uint64_t calls_before)
{
    const uint64_t now_ns = wait->checked_ns, calls = r->header.now.calls;
    const bool holds_up = hki_op_is_collective(wait->call.signature.op) ||
                          (wait->awaited && calls <= calls_before + HK_FLIGHT_FEW_CALLS);
    if (wait->side == HK_FLIGHT_LISTENS) return;
    if (!holds_up || now_ns < wait->call.begin_ns + HK_FLIGHT_LONG_WAIT_NS) return;
    if (now_ns >= wait->call.begin_ns + HK_FLIGHT_STALL_NS && wait->awaited && !wait->side)
        log_stall(r, wait, now_ns - wait->call.begin_ns);
    hk_flight_comm *entry = r->history.waits;
    bool is_same = false;
    for (hk_flight_comm *c = entry; !is_same && c < r->history.waits + HK_FLIGHT_WAITS; c++) {
        is_same = c->call.comm == wait->call.comm && c->call.begin_ns == wait->call.begin_ns;
        if (is_same || priority(r, c->call.begin_ns, c->checked_ns, now_ns) <
                           priority(r, entry->call.begin_ns, entry->checked_ns, now_ns))
            entry = c;
    }
    if (is_same && entry->awaited && !wait->awaited) return; /* an exception has ended it */
    *entry = *wait;
    entry->calls = calls;
}

void hki_history_add_sample(hki_flight_record *r, const hk_flight_sample *sample, uint32_t thread,
                            bool is_repeated)
{
    uint32_t *threads = r->context.threads.samples;
    hk_flight_sample *entry = r->history.samples;
    bool is_same = false;
    for (hk_flight_sample *s = entry; !is_same && s < r->history.samples + HK_FLIGHT_SAMPLES; s++) {
        /* Other threads may have made calls since this one was last seen there. */
        is_same = s->last_ns && threads[s - r->history.samples] == thread &&
                  (s->calls == sample->calls || s->last_ns >= sample->first_ns) &&
                  strcmp(s->line, sample->line) == 0;
        if (is_same || priority(r, s->first_ns, s->last_ns, sample->last_ns) <
                           priority(r, entry->first_ns, entry->last_ns, sample->last_ns))
            entry = s;
    }
    hk_flight_sample merged = *sample;
    merged.first_ns = is_same ? entry->first_ns : sample->last_ns;
    threads[entry - r->history.samples] = thread;
    if (is_same && !is_repeated) memcpy(merged.activity, entry->activity, sizeof merged.activity);
    *entry = merged;
}

void hki_history_add_stack(hki_recorder *r, const hk_flight_stack *stack)
{
    hk_flight_history *h = &r->record->history;
    const uint64_t site = r->record->context.nsites;
    if (!(h->site_stacks[site % HK_FLIGHT_SITES] = stack->key)) return;
    size_t i = 0, oldest = 0;
    for (; i < HK_FLIGHT_STACKS && h->stacks[i].key != stack->key; i++)
        if (r->stack_sites[i] < r->stack_sites[oldest]) oldest = i;
    if (i == HK_FLIGHT_STACKS) h->stacks[i = oldest] = *stack;
    r->stack_sites[i] = site + 1;
}
