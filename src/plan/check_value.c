/* SPDX-License-Identifier: Apache-2.0
 * Represents values as trees. Equal trees are stored once, so equal numbers mean equal trees. */
#include "plan/check_graph.h"

#include <string.h>

/* The value of a block: an input block (leaf), a reduction of others in order, a scaled one, or
 * what is left of one that was encoded. 0 is "never written". */
typedef uint32_t value;

typedef struct tree {
    uint64_t hash, sum; /* sum: over the leaves, whatever their order */
    uint32_t leaves, lo,
        block;          /* lo: rank of the first leaf; block: of all leaves, or HKI_NOBODY */
    uint32_t child, n;  /* reduction: kids[child .. child + n) */
    uint32_t roundings; /* one within the other: 0 for a leaf */
    uint32_t encodings; /* likewise */
    bool in_order;      /* leaves are those of ranks lo, lo + 1, .. */
    bool scaled;
} tree;

typedef struct value_space {
    hki_graph *g;
    bool scales; /* the call's reduction scales */
    tree *trees;
    value *kids, *table; /* table: open addressing, a power of two of entries */
    uint32_t ntrees, trees_room, nkids, kids_room, table_size;
    value *cells;      /* all ranks' blocks */
    uint32_t *cell_at; /* per (rank, buffer): its first cell */
    value *payload;    /* of all sending nodes, one value a block that is not empty */
    uint32_t *payload_at;
    value *operands; /* of one reduction */
} value_space;

/* ---- Trees */

static bool rehash(value_space *w)
{
    const uint32_t size = 2 * w->table_size;
    value *table = hki_alloc(size * sizeof *table);
    if (!table) return false;
    for (value v = 1; v < w->ntrees; v++) {
        uint32_t at = (uint32_t)w->trees[v].hash & (size - 1);
        while (table[at])
            at = (at + 1) & (size - 1);
        table[at] = v;
    }
    hki_free(w->table);
    w->table = table;
    w->table_size = size;
    return true;
}

/* The tree like t with kids kid[0 .. t->n): an old one if there is, else a new one. 0 without
 * memory. */
static value intern(value_space *w, const tree *t, const value *kid)
{
    uint32_t at = (uint32_t)t->hash & (w->table_size - 1);
    for (; w->table[at]; at = (at + 1) & (w->table_size - 1)) {
        const tree *old = &w->trees[w->table[at]];
        if (old->hash == t->hash && old->n == t->n && old->scaled == t->scaled &&
            old->encodings == t->encodings && old->sum == t->sum && old->leaves == t->leaves &&
            !memcmp(w->kids + old->child, kid, t->n * sizeof *kid))
            return w->table[at];
    }
    if (!HKI_RESERVE(w->trees, w->ntrees, 1, w->trees_room) ||
        !HKI_RESERVE(w->kids, w->nkids, t->n, w->kids_room))
        return 0;
    const value v = w->table[at] = w->ntrees++;
    w->trees[v] = *t;
    w->trees[v].child = w->nkids;
    if (t->n) memcpy(w->kids + w->nkids, kid, t->n * sizeof *kid);
    w->nkids += t->n;
    return w->ntrees < w->table_size / 2 || rehash(w) ? v : 0;
}

static uint64_t leaf_hash(uint32_t rank, uint32_t block)
{
    return hki_mix(0, (uint64_t)rank << 32 | block);
}

static value leaf(value_space *w, uint32_t rank, uint32_t block)
{
    const uint64_t id = leaf_hash(rank, block);
    const tree t =
        {.hash = id, .sum = id, .leaves = 1, .lo = rank, .block = block, .in_order = true};
    return intern(w, &t, NULL);
}

static value reduce(value_space *w, const value *kid, uint32_t n)
{
    if (n == 1) return kid[0];
    tree t = w->trees[kid[0]];
    t.hash = n;
    t.n = n;
    t.sum = t.leaves = 0;
    for (uint32_t i = 0; i < n; i++) {
        const tree *k = &w->trees[kid[i]];
        t.hash = hki_mix(t.hash, kid[i]);
        t.in_order &= k->in_order && k->lo == t.lo + t.leaves;
        t.roundings = (uint32_t)hki_max(t.roundings, k->roundings);
        t.encodings = (uint32_t)hki_max(t.encodings, k->encodings);
        t.scaled |= k->scaled;
        if (k->block != t.block) t.block = HKI_NOBODY;
        t.sum += k->sum;
        t.leaves += k->leaves;
    }
    t.roundings++;
    return intern(w, &t, kid);
}

static value scale(value_space *w, value v)
{
    tree t = w->trees[v];
    t.hash = hki_mix(t.hash, UINT64_MAX);
    t.scaled = true;
    t.n = 1;
    return intern(w, &t, &v);
}

static value encode(value_space *w, value v)
{
    tree t = w->trees[v];
    t.hash = hki_mix(t.hash, UINT64_MAX - 1);
    t.encodings++;
    t.n = 1;
    return intern(w, &t, &v);
}

/* ---- Buffers */

/* In place one buffer stands for both: the larger one. */
static bool out_is_smaller(const hki_plan *p) { return p->blocks[HKI_IN].n > p->blocks[HKI_OUT].n; }

static bool exists(const hki_plan *p, uint8_t buf)
{
    const hki_call *c = &p->call;
    if (buf == HKI_TEMP) return true;
    if (!c->in_place) return buf == HKI_IN ? hki_has_in(c) : hki_has_out(c);
    if (out_is_smaller(p)) return buf == HKI_IN && hki_has_in(c);
    const bool out_is_larger = p->blocks[HKI_OUT].n > p->blocks[HKI_IN].n;
    /* One buffer for both: a reduce's other ranks may pass theirs twice, and it stays an input. */
    return buf == HKI_OUT && (hki_has_out(c) || (!out_is_larger && hki_has_in(c)));
}

static bool writable(const hki_plan *p, uint8_t buf, uint32_t block)
{
    const hki_call *c = &p->call;
    if (buf == HKI_TEMP) return true;
    if (c->in_place && out_is_smaller(p))
        return buf == HKI_IN && hki_has_in(c) && block == hki_own_block(c);
    return buf == HKI_OUT && hki_has_out(c);
}

static value *cell(value_space *w, uint32_t r, uint8_t buf, uint32_t block)
{
    return &w->cells[w->cell_at[r * HKI_BUFS + buf] + block];
}

/* Inputs stand in IN, in place in the buffer that is both. */
static bool fill_inputs(value_space *w, uint32_t r)
{
    const hki_plan *p = w->g->plans[r];
    const uint32_t n = p->blocks[HKI_IN].n;
    const bool in_out = p->call.in_place && !out_is_smaller(p);
    if (!hki_has_in(&p->call)) return true;
    for (uint32_t b = 0; b < n; b++) {
        const value v = leaf(w, r, b);
        if (!v) return false;
        *cell(w, r, in_out ? HKI_OUT : HKI_IN,
              in_out && p->blocks[HKI_OUT].n > n ? hki_own_block(&p->call) : b) = v;
    }
    return true;
}

static bool open(value_space *w)
{
    hki_graph *g = w->g;
    uint32_t cells = 0, payload = 0, sources = 1;
    if (!(w->cell_at = hki_graph_alloc(g, (g->ranks * HKI_BUFS + 1) * sizeof *w->cell_at)))
        return false;
    if (!(w->payload_at = hki_graph_alloc(g, (g->nodes + 1) * sizeof *w->payload_at))) return false;
    for (uint32_t r = 0; r < g->ranks; r++)
        for (int b = 0; b < HKI_BUFS; b++) {
            w->cell_at[r * HKI_BUFS + b] = cells;
            cells += g->plans[r]->blocks[b].n;
        }
    for (uint32_t n = 0; n < g->nodes; n++) {
        const hki_step *s = hki_graph_step(g, n);
        w->payload_at[n] = payload;
        if (s->nto && s->kind < HKI_STEP_POST) payload += s->slice.n;
        sources = (uint32_t)hki_max(sources, s->nsrc);
    }
    w->cells = hki_graph_alloc(g, (cells + 1) * sizeof *w->cells);
    w->payload = hki_graph_alloc(g, (payload + 1) * sizeof *w->payload);
    w->operands = hki_graph_alloc(g, sources * sizeof *w->operands);
    w->ntrees = 1;
    w->trees_room = w->kids_room = 2 * cells + 64;
    w->table_size = 2u << hki_log2_ceil(w->trees_room);
    w->trees = hki_alloc(w->trees_room * sizeof *w->trees);
    w->kids = hki_alloc(w->kids_room * sizeof *w->kids);
    w->table = hki_alloc(w->table_size * sizeof *w->table);
    bool ok = w->trees && w->kids && w->table && !g->status;
    for (uint32_t r = 0; ok && r < g->ranks; r++)
        ok = fill_inputs(w, r);
    return ok;
}

/* ---- Steps */

/* The value that step n reads from block b of a buffer. */
static value load(value_space *w, uint32_t n, uint8_t buf, uint32_t block)
{
    const uint32_t r = w->g->rank_of[n];
    const hki_slice s = hki_blocks_of(buf, block, 1);
    char text[48];
    if (!exists(w->g->plans[r], buf))
        return hki_graph_blame_node(w->g, HKI_CHECK_BUFFERS, n, "this rank has no %s",
                                    hki_slice_text(s, text));
    const value v = *cell(w, r, buf, block);
    if (!v)
        hki_graph_blame_node(w->g, HKI_CHECK_BUFFERS, n, "reads %s before it is written",
                             hki_slice_text(s, text));
    return v;
}

static bool store(value_space *w, uint32_t n, uint8_t buf, uint32_t block, value v)
{
    const uint32_t r = w->g->rank_of[n];
    char text[48];
    if (!v) return false;
    if (!writable(w->g->plans[r], buf, block))
        return hki_graph_blame_node(w->g, HKI_CHECK_BUFFERS, n, "may not write %s",
                                    hki_slice_text(hki_blocks_of(buf, block, 1), text));
    *cell(w, r, buf, block) = v;
    return true;
}

/* The i-th block of the step's slice, full[i'] being the same counted without empty ones. */
static value computed(value_space *w, uint32_t n, const hki_step *s, uint32_t i, uint32_t full)
{
    const hki_graph *g = w->g;
    const hki_plan *p = g->plans[g->rank_of[n]];
    uint32_t read = g->read_at[n];
    if (s->kind == HKI_STEP_RECV)
        return w->payload[w->payload_at[g->msgs[g->reads[read]].from] + full];
    for (uint32_t k = 0; k < s->nsrc; k++) {
        const hki_slice from = p->srcs[s->src + k];
        const value v = from.buf == HKI_MSG
                            ? w->payload[w->payload_at[g->msgs[g->reads[read++]].from] + full]
                            : load(w, n, from.buf, hki_slice_block(p, from, i));
        if (!v) return 0;
        if (w->scales && s->nsrc > 1 && w->trees[v].scaled)
            return hki_graph_blame_node(w->g, HKI_CHECK_SCALE, n,
                                        "reduces a value that was scaled before");
        w->operands[k] = v;
    }
    const value v = reduce(w, w->operands, s->nsrc);
    if (!v || !s->scale || !w->scales) return v;
    if (w->trees[v].scaled)
        return hki_graph_blame_node(w->g, HKI_CHECK_SCALE, n, "scales a value a second time");
    return scale(w, v);
}

/* What step n sends of v, and keeps if it writes v. */
static value encoded(value_space *w, uint32_t n, value v)
{
    const tree *t = &w->trees[v];
    const hki_plan *p = w->g->plans[w->g->rank_of[n]];
    if (!hki_step_encodes(p, hki_graph_step(w->g, n))) return v;
    if (t->encodings > (t->leaves == w->g->ranks))
        return hki_graph_blame_node(w->g, HKI_CHECK_ENCODING, n,
                                    "encodes a value that was encoded before");
    return encode(w, v);
}

static bool run_step(value_space *w, uint32_t n)
{
    const hki_graph *g = w->g;
    const hki_plan *p = g->plans[g->rank_of[n]];
    const hki_step *s = hki_graph_step(g, n);
    if (s->kind >= HKI_STEP_POST) return true;
    for (uint32_t i = 0, full = 0; i < s->slice.n; i++) {
        const uint32_t block = hki_slice_block(p, s->slice, i);
        if (!p->blocks[s->slice.buf].len[block]) continue;
        value v = s->kind == HKI_STEP_SEND ? load(w, n, s->slice.buf, block)
                                           : computed(w, n, s, i, full);
        if (v) v = encoded(w, n, v);
        if (!v || (s->kind != HKI_STEP_SEND && !store(w, n, s->slice.buf, block, v))) return false;
        if (s->nto) w->payload[w->payload_at[n] + full] = v;
        full++;
    }
    return true;
}

/* ---- Results */

/* Is t what output block b of a rank must be? */
static bool is_result(const hki_call *c, const tree *t, uint32_t b)
{
    const hki_side in = hki_ops[c->op].in;
    const uint32_t block = in.is == HKI_BLOCK    ? 0
                           : in.is == HKI_BLOCKS ? c->rank
                                                 : b; /* of the inputs that it is made of */
    if (t->block != block) return false;
    if (!hki_op_reduces(c->op)) return t->leaves == 1 && t->lo == (in.on_root ? c->root : b);
    if (t->leaves != hki_reduced_ranks(c)) return false;
    uint64_t sum = t->sum;
    for (uint32_t r = 0; r < t->leaves; r++)
        sum -= leaf_hash(r, block);
    return sum == 0;
}

static bool check_block(value_space *w, uint32_t r, uint32_t b, value *same)
{
    hki_graph *g = w->g;
    const hki_plan *p = g->plans[r];
    const hki_call *c = &p->call;
    const bool moved = c->in_place && out_is_smaller(p);
    const uint8_t buf = moved ? HKI_IN : HKI_OUT;
    const uint32_t block = moved ? hki_own_block(c) : b,
                   writer = hki_plan_last_writer(p, buf, block, p->nsteps);
    const value v = *cell(w, r, buf, block);
    const tree *t = &w->trees[v];
    if (!v)
        return hki_graph_blame(g, HKI_CHECK_RESULT, r, writer, "output block %u is never written",
                               b);
    if (!is_result(c, t, b))
        return hki_graph_blame(g, HKI_CHECK_RESULT, r, writer,
                               "output block %u has %u inputs in it, not those that it is made of",
                               b, t->leaves);
    if (!hki_op_reduces(c->op)) return true;
    if (w->scales && !t->scaled)
        return hki_graph_blame(g, HKI_CHECK_SCALE, r, writer, "output block %u was never scaled",
                               b);
    if (*same && *same != v)
        return hki_graph_blame(g, HKI_CHECK_ASSOCIATION, r, writer,
                               "output block %u is reduced otherwise than elsewhere", b);
    *same = v;
    g->report->rank_order &= t->in_order;
    g->report->roundings = (uint32_t)hki_max(g->report->roundings, t->roundings);
    return c->red.commutes || t->in_order ||
           hki_graph_blame(g, HKI_CHECK_ASSOCIATION, r, writer,
                           "output block %u is not reduced in rank order, as this operator needs",
                           b);
}

static bool check_results(value_space *w)
{
    hki_graph *g = w->g;
    g->report->rank_order = true;
    const uint32_t n = g->plans[0]->blocks[HKI_OUT].n;
    /* Per block: its tree on the first rank that has it. */
    value *same = hki_graph_alloc(g, (n + 1) * sizeof *same);
    if (!same) return false;
    for (uint32_t r = 0; r < g->ranks; r++) {
        const hki_plan *p = g->plans[r];
        for (uint32_t b = 0; hki_has_out(&p->call) && b < n; b++) {
            if (hki_ops[p->call.op].out.is == HKI_BLOCK || hki_op_scans(p->call.op))
                same[b] = 0; /* every rank's own */
            if (p->blocks[HKI_OUT].len[b] && !check_block(w, r, b, &same[b])) return false;
        }
    }
    return true;
}

bool hki_check_values(hki_graph *g)
{
    const hki_call *c = &g->plans[0]->call;
    value_space w = {.g = g, .scales = hki_op_reduces(c->op) && c->red.scaling};
    bool ok = open(&w);
    for (uint32_t i = 0; ok && i < g->nodes; i++)
        ok = run_step(&w, g->order[i]);
    ok = ok && check_results(&w);
    hki_free(w.trees);
    hki_free(w.kids);
    hki_free(w.table);
    return ok;
}
