/* SPDX-License-Identifier: Apache-2.0
 * Prints plans. */
#include "plans/text.h"

#include <stdio.h>
#include <string.h>

static const char *const bufs[HKI_BUFS] = {"in", "out", "temp"};

/* ---- Header and blocks */

/* The shortest decimal form that reads back as v, with a point whatever the locale. */
static void put_double(hki_writer *w, double v)
{
    char text[40];
    snprintf(text, sizeof text, "%.15g", v);
    double back = 0;
    if (sscanf(text, "%lf", &back) != 1 || back != v) snprintf(text, sizeof text, "%.17g", v);
    for (char *t = text; *t; t++)
        if (!strchr("0123456789+-einfa.", *t)) *t = '.';
    hki_append(w, "%s", text);
}

static void put_reduction(hki_writer *w, const hki_reduction *r)
{
    if (r->scaling == HKI_SCALE_FACTOR) {
        hki_append(w, " premul ");
        put_double(w, r->factor);
    } else {
        unsigned i = 0;
        while (i < HK_REDOPS && (hki_redops[i].op != r->op || hki_redops[i].scaling != r->scaling))
            i++;
        hki_append(w, " %s", i < HK_REDOPS ? hki_redops[i].name : "user");
    }
    if (!r->commutes) hki_append(w, " in rank order");
}

/* Is the vector cut into another number of parts than there are ranks? */
static bool in_parts(const hki_call *c)
{
    return hki_ops[c->op].in.is == HKI_VECTOR && c->parts && c->parts != c->ranks;
}

static void put_header(hki_writer *w, const hki_plan *p)
{
    const hki_call *c = &p->call;
    hki_append(w, "plan %s %s, rank %u of %u", hki_op_name(c->op),
               p->algorithm ? p->algorithm : "none", c->rank, c->ranks);
    if (hki_op_moves(c->op)) {
        hki_append(w, ",");
        if (!hki_op_has_counts(c->op)) hki_append(w, " %zu", c->count);
        hki_append(w, " %s", hk_dtype_name(c->dtype));
        if (hki_op_reduces(c->op)) put_reduction(w, &c->red);
    }
    if (hki_op_rooted(c->op)) hki_append(w, ", root %u", c->root);
    if (c->in_place) hki_append(w, ", in place");
    if (c->layout) {
        hki_append(w, ", hosts ");
        hki_layout_print(c->layout, w);
        if (c->layout->rate) {
            hki_append(w, ", rates ");
            hki_layout_print_rates(c->layout, w);
        }
    }
    if (c->codec) hki_append(w, ", wire %s", c->codec->name);
    if (in_parts(c)) hki_append(w, ", parts %u", c->parts);
    hki_append(w, ", span %u", p->span);
    hki_append(w, "\n");
}

static void put_blocks(hki_writer *w, const hki_plan *p, int buf)
{
    const hki_blocks *b = &p->blocks[buf];
    bool equal = true, packed = true;
    size_t end = 0;
    for (uint32_t i = 0; i < b->n; i++) {
        equal = equal && b->len[i] == b->len[0];
        packed = packed && (buf == HKI_TEMP || b->off[i] == end);
        end += b->len[i];
    }
    if (!b->n) return;
    hki_append(w, "%-4s %u block%s", bufs[buf], b->n, b->n > 1 ? "s" : "");
    if (equal && packed) {
        hki_append(w, " of %zu\n", b->len[0]);
        return;
    }
    hki_append(w, ":");
    for (uint32_t i = 0; i < b->n; i++) {
        hki_append(w, " %zu", b->len[i]);
        if (!packed) hki_append(w, "@%zu", b->off[i]);
    }
    hki_append(w, "\n");
}

/* ---- Steps */

static void put_codec(hki_writer *w, const hki_plan *p, uint32_t peer)
{
    if (hki_call_encodes(&p->call, peer)) hki_append(w, " as %s", p->call.codec->name);
}

static void put_from(hki_writer *w, const hki_plan *p, uint32_t peer)
{
    hki_append(w, "from %u", peer);
    put_codec(w, p, peer);
}

static void put_slice(hki_writer *w, const hki_plan *p, hki_slice s)
{
    if (s.buf == HKI_MSG) {
        put_from(w, p, s.first);
        return;
    }
    const uint32_t n = p->blocks[s.buf].n;
    hki_append(w, "%s", bufs[s.buf]);
    if (s.first == 0 && s.n == n) return;
    hki_append(w, "[%u", s.first);
    if (s.n > 1) hki_append(w, "..%u", (uint32_t)(((uint64_t)s.first + s.n - 1) % n));
    hki_append(w, "]");
}

static void put_peers(hki_writer *w, const hki_plan *p, const hki_step *s)
{
    for (uint32_t k = 0; k < s->nto; k++)
        hki_append(w, "%s%u", k ? ", " : " -> ", p->peers[s->to + k]);
    if (hki_step_encodes(p, s)) put_codec(w, p, p->peers[s->to]);
}

static void put_value(hki_writer *w, const hki_plan *p, const hki_step *s)
{
    put_slice(w, p, s->slice);
    hki_append(w, " = ");
    if (s->kind == HKI_STEP_RECV) {
        put_from(w, p, s->peer);
    } else if (s->kind == HKI_STEP_COPY) {
        put_slice(w, p, p->srcs[s->src]);
    } else {
        hki_append(w, "reduce(");
        for (uint32_t k = 0; k < s->nsrc; k++) {
            if (k) hki_append(w, ", ");
            put_slice(w, p, p->srcs[s->src + k]);
        }
        hki_append(w, ")");
    }
    if (s->scale) hki_append(w, ", scale");
    if (!s->nto) return;
    hki_append(w, ", send");
    put_peers(w, p, s);
}

static void put_step(hki_writer *w, const hki_plan *p, const hki_step *s)
{
    switch ((hki_step_kind)s->kind) {
    case HKI_STEP_SEND:
        hki_append(w, "send ");
        put_slice(w, p, s->slice);
        put_peers(w, p, s);
        break;
    case HKI_STEP_POST:
        hki_append(w, "post t%u", s->token);
        put_peers(w, p, s);
        break;
    case HKI_STEP_AWAIT:
        hki_append(w, "await t%u <- %u", s->token, s->peer);
        break;
    default:
        put_value(w, p, s);
        break;
    }
    hki_append(w, "\n");
}

size_t hki_plan_print(const hki_plan *p, size_t width, uint32_t depth, char *buf, size_t cap)
{
    hki_writer w = {.buf = buf, .cap = cap};
    if (cap) *buf = 0;
    put_header(&w, p);
    if (width)
        hki_append(&w, "chunks %zu of %zu, depth %u\n", (p->longest + width - 1) / width, width,
                   depth);
    for (int b = 0; b < HKI_BUFS; b++)
        put_blocks(&w, p, b);
    uint32_t stage = 0;
    for (uint32_t i = 0; i < p->nsteps; i++) {
        if (p->steps[i].stage != stage) hki_append(&w, "stage %u\n", p->steps[i].stage);
        stage = p->steps[i].stage;
        hki_append(&w, "%3u  ", i);
        put_step(&w, p, &p->steps[i]);
    }
    if (p->stage != stage) hki_append(&w, "stage %u\n", p->stage);
    return w.len;
}
