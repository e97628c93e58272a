/* SPDX-License-Identifier: Apache-2.0 */
#include "net/part_port.h"

#include "base/origin.h"

static hki_go pass_on(hki_port *port, const hki_port *from, hki_go go)
{
    if (HKI_UNLIKELY(from->status)) hki_port_break(port, from->status, from->culprit);
    port->holder = from->holder;
    return go;
}

static hki_port *out_of(hki_port *port)
{
    const hki_part_port *p = (hki_part_port *)port;
    return p->channel[p->out];
}

static hki_port *in_of(hki_port *port, uint32_t peer)
{
    const hki_part_port *p = (hki_part_port *)port;
    return p->channel[p->in[peer]];
}

static hki_go reserve(hki_port *port, const hki_outgoing *o, hki_places *places)
{
    hki_port *out = out_of(port);
    out->stores = port->stores;
    return pass_on(port, out, out->ops->reserve(out, o, places));
}

static uint64_t commit(hki_port *port, const hki_outgoing *o)
{
    const uint64_t mark = out_of(port)->ops->commit(out_of(port), o);
    if (mark) ((hki_part_port *)port)->mark = mark;
    return mark;
}

static bool settled(hki_port *port, uint64_t mark, bool up_to)
{
    hki_port *out = out_of(port);
    const bool is_settled = out->ops->settled(out, mark, up_to);
    port->holder = out->holder;
    return is_settled;
}

static bool is_of_call(const hki_part_port *p, const hki_msg *m)
{
    const uint32_t origin = hki_origin_of_term(m->fingerprint - p->fingerprint, m->mask);
    return origin < (p->has_origins ? HKI_ORIGINS : 1);
}

/* A message of another call belongs to a later one: part 0 has compared the calls. */
static hki_go peek(hki_port *port, uint32_t peer, hki_msg *m)
{
    hki_part_port *p = (hki_part_port *)port;
    for (int c = HKI_USUAL_CHANNEL; c <= HKI_WORKER_CHANNEL; c++) {
        hki_port *in = p->channel[c];
        if (!in || (p->in[peer] && p->in[peer] != c)) continue;
        const hki_go go = pass_on(port, in, in->ops->peek(in, peer, m));
        if (go == HKI_GO && is_of_call(p, m)) p->in[peer] = c;
        if (go == HKI_BROKEN || (go == HKI_GO && p->in[peer])) return go;
    }
    /* A local rank may be waiting for a copy of a zero-copy message on the other channel. */
    if (p->mark && p->in[peer] != p->out && out_of(port)) settled(port, p->mark, true);
    return HKI_NOT_YET;
}

static void expect(hki_port *port, uint32_t peer, void *place, size_t bytes, size_t ahead,
                   uint64_t fingerprint)
{
    hki_port *in = in_of(port, peer);
    if (in && in->ops->expect) in->ops->expect(in, peer, place, bytes, ahead, fingerprint);
}

static void release(hki_port *port, uint32_t peer)
{
    hki_port *in = in_of(port, peer);
    in->ops->release(in, peer);
    pass_on(port, in, HKI_GO);
}

const hki_port_ops hki_part_port_ops = {.reserve = reserve,
                                        .commit = commit,
                                        .settled = settled,
                                        .peek = peek,
                                        .expect = expect,
                                        .release = release};
