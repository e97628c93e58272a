/* SPDX-License-Identifier: Apache-2.0 */
#include "algo/hosts.h"

#include "algo/order.h"
#include "algo/phases.h"
#include "algo/sites.h"

#define LONG_SHARE 131072 /* bytes of a host's share: its halves are worth a message each */

/* ---- Who is where */

/* Without a layout hosts have consecutive ranks, equally many or nearly so. */
static uint32_t first_of(const hki_hosts *k, uint32_t h)
{
    return (uint32_t)((uint64_t)h * k->call->ranks / k->n);
}

static uint32_t size_of(const hki_hosts *k, uint32_t h)
{
    return k->layout ? k->layout->first[k->base + h + 1] - k->layout->first[k->base + h]
                     : first_of(k, h + 1) - first_of(k, h);
}

uint32_t hki_hosts_rank(const hki_hosts *k, uint32_t h, uint32_t i)
{
    HKI_DEBUG_ASSERT(h < k->n && i < size_of(k, h));
    return k->layout ? k->layout->member[k->layout->first[k->base + h] + i] : first_of(k, h) + i;
}

uint32_t hki_hosts_agent(const hki_hosts *k, uint32_t h, uint32_t rail)
{
    return hki_hosts_rank(k, h, rail % size_of(k, h));
}

uint32_t hki_hosts_neighbors(const hki_hosts *k, uint32_t *before, uint32_t *after)
{
    const uint32_t first = k->layout ? k->layout->host[k->call->root] : k->call->root / k->size;
    uint32_t position = 0;
    while (hki_sites_chain(k->call, k->n, first, position) != k->me)
        position++;
    *before = hki_sites_chain(k->call, k->n, first, position + k->n - 1);
    *after = hki_sites_chain(k->call, k->n, first, position + 1);
    return first;
}

/* Which rank of this rank's host is `rank`? */
static uint32_t place_of(const hki_hosts *k, uint32_t rank)
{
    uint32_t place = 0;
    while (hki_hosts_rank(k, k->me, place) != rank)
        place++;
    return place;
}

/* Rank order takes precedence over groups within a host. */
static const hki_layout *layout_of(const hki_call *c)
{
    const hki_layout *l = hki_layout_outermost(c->layout);
    return l && !l->consecutive && hki_op_reduces(c->op) && !c->red.commutes ? c->layout : l;
}

/* Hosts of `size` consecutive ranks. */
static hki_hosts alike(const hki_call *c, uint32_t size)
{
    return (hki_hosts){.call = c,
                       .n = c->ranks / size,
                       .me = c->rank / size,
                       .size = size,
                       .place = c->rank % size,
                       .rails = size,
                       .by_rank = true};
}

hki_hosts hki_hosts_together(const hki_call *c) { return alike(c, c->ranks); }
hki_hosts hki_hosts_apart(const hki_call *c) { return alike(c, 1); }

hki_hosts hki_hosts_flat(const hki_call *c)
{
    const bool remote = c->layout && c->layout->hosts > 1;
    return remote && c->ranks > hki_max(c->slots, 2) ? hki_hosts_apart(c) : hki_hosts_together(c);
}

hki_hosts hki_hosts_rows(const hki_call *c)
{
    const uint64_t n = hki_grid_rows(c->ranks);
    hki_hosts k = {.call = c, .n = (uint32_t)n, .whole_rails = true};
    k.me = (uint32_t)(((c->rank + 1) * n - 1) / c->ranks);
    k.size = size_of(&k, k.me);
    k.place = c->rank - first_of(&k, k.me);
    k.rails = c->parts / k.n;
    return k;
}

uint32_t hki_hosts_parts_of_rows(const hki_call *c)
{
    const uint32_t n = hki_grid_rows(c->ranks);
    return (c->ranks + n - 1) / n * n;
}

/* As many as the fullest host has ranks, so that each has something to do. But the plan must not
 * grow with the square of the ranks if one host has nearly all of them. */
static uint32_t rails_of(const hki_layout *l)
{
    return (uint32_t)hki_min(l->most, 2 * l->ranks / l->hosts);
}

hki_hosts hki_hosts_of(const hki_call *c)
{
    const hki_layout *l = layout_of(c);
    uint32_t square = 1;
    for (uint32_t d = 1; !l && d * d <= c->ranks; d++)
        if (c->ranks % d == 0) square = d;
    if (!l) return alike(c, square);

    const bool vector = hki_ops[c->op].in.is == HKI_VECTOR;
    hki_hosts k = {.call = c, .layout = l, .n = l->hosts, .me = l->host[c->rank]};
    k.size = size_of(&k, k.me);
    k.place = place_of(&k, c->rank);
    k.by_rank = !vector || (l->equal && (!c->parts || c->parts == c->ranks));
    k.rails = k.by_rank ? l->most : c->parts / l->hosts;
    return k;
}

bool hki_hosts_share_by_rate(const hki_call *c)
{
    if (!c->layout || !c->layout->rate) return false;
    return !c->reference || !(c->codec || hki_order_is_nested(c));
}

hki_hosts hki_hosts_by_rate(const hki_call *c)
{
    hki_hosts k = hki_hosts_of(c);
    /* A nested order differs between rails, so each block must be in the reference's rail. */
    if (hki_order_is_nested(c) && c->reference->order == HKI_ORDER_CIRCULANT) k.by_rank = false;
    if (!hki_hosts_share_by_rate(c)) return k;
    k.by_rate = true;
    k.by_rank = false;
    k.rails = c->parts / c->layout->share[k.n];
    return k;
}

uint32_t hki_hosts_halves(const hki_call *c)
{
    const hki_layout *l = c->layout;
    const size_t bytes = c->count * hk_dtype_size(c->dtype);
    if (hki_hosts_share_by_rate(c)) return 1;
    return l && l->hosts > 1 && bytes / l->hosts >= LONG_SHARE ? 2 : 1;
}

uint32_t hki_hosts_parts_by_rate(const hki_call *c)
{
    const hki_layout *l = c->layout;
    const uint32_t ordered = hki_order_parts(c);
    if (hki_hosts_share_by_rate(c))
        return (ordered ? ordered / l->hosts : rails_of(l)) * l->share[l->hosts];
    return ordered ? ordered : hki_hosts_halves(c) * hki_hosts_parts(c);
}

uint32_t hki_hosts_parts(const hki_call *c)
{
    const hki_layout *l = layout_of(c);
    return !l || l->equal ? c->ranks : rails_of(l) * l->hosts;
}

uint32_t hki_hosts_parts_of_long(const hki_call *c)
{
    return hki_hosts_parts(c) * (c->layout && !layout_of(c)->equal ? 4 : 1);
}

uint32_t hki_hosts_rails(const hki_call *c)
{
    return c->layout ? rails_of(layout_of(c)) : hki_hosts_of(c).size;
}

uint32_t hki_hosts_fan_in(const hki_call *c)
{
    return c->layout ? layout_of(c)->most : hki_hosts_of(c).size;
}

uint32_t hki_hosts_fan_in_flat(const hki_call *c)
{
    return c->layout && c->layout->hosts > 1 ? 1 : c->ranks;
}

uint32_t hki_hosts_fan_in_rows(const hki_call *c)
{
    const uint32_t n = hki_grid_rows(c->ranks);
    return (hki_hosts_fan_in_flat(c) + n - 1) / n;
}

uint32_t hki_hosts_fan_in_levels(const hki_call *c)
{
    for (uint32_t i = HKI_LEVELS; c->layout && i-- > 0;)
        if (c->layout->level[i]->most >= HKI_LAYOUT_GROUP) return c->layout->level[i]->most;
    return hki_hosts_fan_in(c);
}

hki_cost hki_hosts_cost(const hki_call *c, bool by_ring)
{
    const hki_hosts k = hki_hosts_of(c);
    const uint64_t P = c->ranks, passes = c->op == HKI_ALL_REDUCE ? 2 : 1,
                   messages = passes * (P - 1);
    const uint64_t block = hki_ops[c->op].in.is == HKI_VECTOR ? c->count / P : c->count;
    if (k.layout && (!k.layout->equal || k.layout->rate)) return (hki_cost){0};
    if (k.layout && c->layout->level[HKI_L3]->hosts > k.n) return (hki_cost){0};
    return (hki_cost){.rounds = passes * ((by_ring ? k.n - 1 : k.n > 1) + (k.size > 1)),
                      .messages = messages,
                      .busiest = messages * block,
                      .total = P * messages * block};
}

/* ---- Which blocks */

static hki_slice in_row(const hki_hosts *k, uint8_t buf, uint32_t row, uint32_t rail);

/* The share of host h in a rail; an empty slice if it has none. */
static hki_slice share(const hki_hosts *k, uint8_t buf, uint32_t h, uint32_t rail)
{
    if (rail >= (k->by_rank ? size_of(k, h) : k->rails)) return hki_blocks_of(buf, 0, 0);
    if (k->outer)
        return in_row(k->outer, buf, k->outer_row,
                      k->outer_rail + place_of(k->outer, hki_hosts_rank(k, h, rail)));
    if (k->by_rank) return hki_blocks_of(buf, hki_hosts_rank(k, h, rail), 1);
    if (!k->by_rate) return hki_blocks_of(buf, rail * k->n + h, 1);
    const uint32_t *s = k->layout->share;
    return hki_blocks_of(buf, rail * s[k->n] + s[h], s[h + 1] - s[h]);
}

void hki_hosts_owners(const hki_call *c, hki_block_owner *owners)
{
    const hki_hosts k = c->op == HKI_ALL_REDUCE ? hki_hosts_by_rate(c) : hki_hosts_of(c);
    for (uint32_t h = 0; h < k.n; h++)
        for (uint32_t rail = 0; rail < k.rails; rail++) {
            const hki_slice s = share(&k, HKI_IN, h, rail);
            for (uint32_t i = 0; i < s.n; i++)
                owners[s.first + i] = (hki_block_owner){hki_hosts_agent(&k, h, rail), rail};
        }
}

/* Where sums of this share are kept. The last one of a reduce_scatter is its result. */
static hki_slice sum_at(const hki_hosts *k, uint32_t h, uint32_t rail, bool last)
{
    const hki_slice s = share(k, HKI_OUT, h, rail);
    if (!s.n || !k->room) return s;
    return last && !k->outer ? hki_out(k->call) : hki_blocks_of(HKI_TEMP, k->room[s.first], 1);
}

/* The sum of this host, after the first phase. */
static hki_slice own_sum(const hki_hosts *k, uint32_t h, uint32_t rail)
{
    return k->size == 1 ? share(k, HKI_IN, h, rail) : sum_at(k, h, rail, false);
}

/* Makes room in TEMP for the sums of a reduce_scatter. `room` has an entry for each rank. */
static void make_room(hki_plan *p, hki_hosts *k, uint32_t *room)
{
    const bool in_turn = k->reuses_room;
    const uint32_t one = in_turn ? hki_plan_temp(p, hki_blocks_of(HKI_IN, 0, 1)).first : 0;
    for (uint32_t r = 0; in_turn && r < k->call->ranks; r++)
        room[r] = one;
    for (uint32_t rail = k->place; !in_turn && k->n > 1 && rail < k->rails; rail += k->size)
        for (uint32_t h = 0; h < k->n; h++) {
            const hki_slice s = share(k, HKI_IN, h, rail);
            const bool has_room = k->outer && h == k->me; /* the outer level made it */
            if (s.n && !has_room) room[s.first] = hki_plan_temp(p, s).first;
        }
    k->room = room;
}

/* ---- On a host. In each turn every rank of it is the agent of one rail at most. */

/* Shares are summed and spread host by host, or those of all hosts in one message. */
static uint32_t rows(const hki_hosts *k) { return k->whole_rails ? 1 : k->n; }
static uint32_t rails_in(const hki_hosts *k, uint32_t row)
{
    return k->by_rank ? size_of(k, row) : k->rails;
}
static hki_slice in_row(const hki_hosts *k, uint8_t buf, uint32_t row, uint32_t rail)
{
    if (!k->whole_rails) return share(k, buf, row, rail);
    return hki_blocks_of(buf, rail * k->n, rail < k->rails ? k->n : 0);
}

static void reduce_by_ring(hki_plan *, const hki_hosts *);
static void gather_directly(hki_plan *, const hki_hosts *);

static void reduce_here(hki_plan *p, const hki_hosts *k, uint32_t row, uint32_t rail)
{
    hki_slice src[k->size];
    for (uint32_t i = 0; i < k->size; i++)
        src[i] = i == k->place ? in_row(k, HKI_IN, row, rail)
                               : hki_from(hki_hosts_rank(k, k->me, i));
    const hki_slice dst = k->room ? sum_at(k, row, rail, k->n == 1) : in_row(k, HKI_OUT, row, rail);
    (k->n == 1 ? hki_order_reduce : hki_plan_reduce)(p, dst, src, k->size);
}

static void sum_turn(hki_plan *p, const hki_hosts *k, uint32_t row, uint32_t rail)
{
    const uint32_t n = k->size, me = k->place, slots = k->call->slots < 2 ? 2 : k->call->slots;

    /* With room for all messages each rank starts with another agent, and reduces last. With less,
     * a reduction needing n messages at once, agents would wait for each other in a circle; so
     * there ranks keep the order of agents, and reduce once the slots after that of their turn are
     * filled: agent j then waits for nothing but agents below j. */
    const bool room = n <= slots; /* one more: the reduction may follow at once */
    const uint32_t first = room ? (me + 1) % n : 0, turn = room ? n : me + slots;
    for (uint32_t i = 0; i < n; i++) {
        const uint32_t j = (first + i) % n;
        if (j != me)
            hki_plan_send(p, hki_hosts_rank(k, k->me, j), in_row(k, HKI_IN, row, rail + j));
        if (!room && i + 1 == (turn < n ? turn : n)) reduce_here(p, k, row, rail + me);
    }
    if (room) reduce_here(p, k, row, rail + me);
}

/* Divides this rank's host at the outermost level whose groups are large enough. Returns
 * false if there is none. */
static bool nest(const hki_hosts *k, uint32_t row, uint32_t rail, hki_hosts *inner)
{
    const hki_call *c = k->call;
    for (hki_level level = 0; k->layout && k->n > 1 && level < HKI_LEVELS; level++) {
        const hki_layout *l = c->layout->level[level];
        *inner = (hki_hosts){.call = c,
                             .layout = l,
                             .by_rank = true,
                             .outer = k,
                             .base = l->host[hki_hosts_rank(k, k->me, 0)],
                             .outer_row = row,
                             .outer_rail = rail};
        for (uint32_t ranks = 0; ranks < k->size; ranks += size_of(inner, inner->n++))
            inner->rails = (uint32_t)hki_max(inner->rails, size_of(inner, inner->n));
        if (inner->n == 1 || inner->rails < HKI_LAYOUT_GROUP) continue;
        inner->me = l->host[c->rank] - inner->base;
        inner->size = size_of(inner, inner->me);
        inner->place = place_of(inner, c->rank);
        return true;
    }
    return false;
}

void hki_hosts_sum(hki_plan *p, const hki_hosts *k, bool nests)
{
    for (uint32_t row = 0; k->size > 1 && row < rows(k); row++)
        for (uint32_t rail = 0; rail < rails_in(k, row); rail += k->size) {
            hki_hosts inner;
            if (!nests || !nest(k, row, rail, &inner)) {
                sum_turn(p, k, row, rail);
                continue;
            }
            if (k->room) make_room(p, &inner, k->room);
            hki_hosts_sum(p, &inner, true);
            reduce_by_ring(p, &inner);
        }
}

static void spread_turn(hki_plan *p, const hki_hosts *k, uint32_t row, uint32_t rail)
{
    hki_hosts inner;
    if (nest(k, row, rail, &inner)) {
        gather_directly(p, &inner);
        hki_hosts_spread(p, &inner);
        return;
    }
    const uint32_t n = k->size, me = k->place;
    uint32_t others[n];
    for (uint32_t i = 1; i < n; i++)
        others[i - 1] = hki_hosts_rank(k, k->me, (me + i) % n);
    hki_plan_multicast(p, others, n - 1, in_row(k, HKI_OUT, row, rail + me));
    for (uint32_t i = n - 1; i > 0; i--)
        hki_plan_recv(p, others[i - 1], in_row(k, HKI_OUT, row, rail + (me + i) % n));
}

void hki_hosts_spread(hki_plan *p, const hki_hosts *k)
{
    /* This host's own share is the first to be there. */
    for (uint32_t i = 0; k->size > 1 && i < rows(k); i++) {
        const uint32_t row = k->whole_rails ? 0 : (k->me + k->n - i) % k->n;
        for (uint32_t rail = 0; rail < rails_in(k, row); rail += k->size)
            spread_turn(p, k, row, rail);
    }
}

void hki_hosts_broadcast(hki_plan *p, const hki_hosts *k, uint32_t source, hki_slice x)
{
    const uint32_t rank = k->call->rank;
    uint32_t to[k->size], n = 0;
    hki_hosts group = *k, inner;

    /* On each level the source sends to one relay in each other group, the source of the next. */
    for (; nest(&group, 0, 0, &inner); group = inner) {
        const uint32_t home = inner.layout->host[source] - inner.base;
        for (uint32_t h = 0; rank == source && h < inner.n; h++)
            if (h != home) to[n++] = hki_hosts_agent(&inner, h, x.first);
        if (inner.me == home) continue;
        const uint32_t from = source;
        source = hki_hosts_agent(&inner, inner.me, x.first);
        if (rank == source) hki_plan_recv(p, from, x);
    }
    if (rank != source) {
        hki_plan_recv(p, source, x);
        return;
    }
    for (uint32_t i = 0; i < group.size; i++)
        if (i != group.place) to[n++] = hki_hosts_rank(&group, group.me, i);
    hki_plan_multicast(p, to, n, x);
}

/* ---- Between hosts, by a ring */

static void end_round(hki_plan *p, const hki_hosts *k)
{
    if (k->n > 1 && !k->outer) hki_plan_end_round(p);
}

static void reduce_by_ring(hki_plan *p, const hki_hosts *k)
{
    const uint32_t n = k->n, me = k->me, next = (me + 1) % n, prev = (me + n - 1) % n;

    /* In round i this host passes on the sum of i + 1 hosts, ending with it, and gets the share
     * before that; its own comes last. */
    for (uint32_t i = 0; i + 1 < n; i++) {
        const uint32_t given = (me + 2 * n - i - 1) % n, got = (given + n - 1) % n;
        for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
            hki_plan_send(p, hki_hosts_agent(k, next, rail),
                          i ? sum_at(k, given, rail, false) : own_sum(k, given, rail));
        for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
            hki_plan_recv_reduce(p, hki_hosts_agent(k, prev, rail), sum_at(k, got, rail, got == me),
                                 own_sum(k, got, rail));
        end_round(p, k);
    }
}

static void gather_by_ring(hki_plan *p, const hki_hosts *k)
{
    const uint32_t n = k->n, me = k->me, next = (me + 1) % n, prev = (me + n - 1) % n;

    /* Before round i the shares of hosts me - i .. me are here; the one that came last is passed
     * on. */
    for (uint32_t i = 0; i + 1 < n; i++) {
        const uint32_t given = (me + n - i) % n, got = (given + n - 1) % n;
        for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
            hki_plan_send(p, hki_hosts_agent(k, next, rail), share(k, HKI_OUT, given, rail));
        for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
            hki_plan_recv(p, hki_hosts_agent(k, prev, rail), share(k, HKI_OUT, got, rail));
        end_round(p, k);
    }
}

/* ---- Between hosts, directly */

static void send_sums(hki_plan *p, const hki_hosts *k, uint32_t to)
{
    for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
        hki_plan_send(p, hki_hosts_agent(k, to, rail), own_sum(k, to, rail));
}

static void reduce_directly(hki_plan *p, const hki_hosts *k)
{
    const uint32_t n = k->n, me = k->me;
    hki_slice src[n];
    uint32_t kept = 0; /* the first message that is kept, in TEMP */

    /* In turn i every host sends to the i-th one after it, so that no link has two senders. What
     * arrives is kept in TEMP at once: a reduction that needed all messages in their slots could
     * wait in a circle. Only the last one is reduced where it is. A high latency leaves no time for
     * turns, so all sends come first. */
    const bool in_turns = !hki_layout_has_high_latency(k->call->layout);
    for (uint32_t i = 1; i < n && !in_turns; i++)
        send_sums(p, k, (me + i) % n);
    for (uint32_t i = 1; i < n; i++) {
        const uint32_t from = (me + n - i) % n;
        if (in_turns) send_sums(p, k, (me + i) % n);
        for (uint32_t rail = k->place; i + 1 < n && rail < k->rails; rail += k->size) {
            const hki_slice own = share(k, HKI_IN, me, rail), at = hki_plan_temp(p, own);
            if (i == 1 && rail == k->place) kept = at.first;
            hki_plan_recv(p, hki_hosts_agent(k, from, rail), at);
        }
    }
    uint32_t blocks = 0, at = 0; /* that this agent owns, and those of the rails before */
    for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
        blocks += share(k, HKI_IN, me, rail).n;
    for (uint32_t rail = k->place; n > 1 && rail < k->rails; rail += k->size) {
        src[me] = own_sum(k, me, rail);
        for (uint32_t i = 1; i < n; i++) {
            const uint32_t from = (me + n - i) % n;
            src[from] = i + 1 == n
                            ? hki_from(hki_hosts_agent(k, from, rail))
                            : hki_blocks_of(HKI_TEMP, kept + (i - 1) * blocks + at, src[me].n);
        }
        at += src[me].n;
        hki_order_reduce(p, sum_at(k, me, rail, true), src, n);
    }
    end_round(p, k);
}

static void gather_directly(hki_plan *p, const hki_hosts *k)
{
    const uint32_t n = k->n, me = k->me;
    uint32_t others[n];

    for (uint32_t rail = k->place; rail < k->rails; rail += k->size) {
        for (uint32_t i = 1; i < n; i++)
            others[i - 1] = hki_hosts_agent(k, (me + i) % n, rail);
        hki_plan_multicast(p, others, n - 1, share(k, HKI_OUT, me, rail));
    }
    for (uint32_t i = 1; i < n; i++)
        for (uint32_t rail = k->place; rail < k->rails; rail += k->size)
            hki_plan_recv(p, hki_hosts_agent(k, (me + n - i) % n, rail),
                          share(k, HKI_OUT, (me + n - i) % n, rail));
    end_round(p, k);
}

/* Gives all ranks the blocks of their owners: by a gather and hki_hosts_spread, or by sites. */
static void share_results(hki_plan *p, const hki_hosts *k, bool by_ring)
{
    const hki_call *c = k->call;
    const bool by_sites = c->op == HKI_ALL_REDUCE && !k->whole_rails && c->layout &&
                          c->layout->sites;
    if (!by_sites || c->codec) { /* a relay would encode a result again */
        (by_ring ? gather_by_ring : gather_directly)(p, k);
        hki_hosts_spread(p, k);
        return;
    }
    uint32_t owner[hki_out_blocks(c)];
    for (uint32_t h = 0; h < k->n; h++)
        for (uint32_t rail = 0; rail < k->rails; rail++) {
            const hki_slice s = share(k, HKI_OUT, h, rail);
            for (uint32_t i = 0; i < s.n; i++)
                owner[s.first + i] = hki_hosts_agent(k, h, rail);
        }
    hki_sites_gather(p, c, owner, by_ring ? HKI_CHAIN : HKI_STAR);
}

void hki_hosts_emit(hki_plan *p, hki_hosts k, bool by_ring)
{
    const hki_call *c = k.call;
    if (!hki_op_reduces(c->op)) {
        hki_plan_copy(p, hki_out_part(c, c->ranks, c->rank), hki_in(c));
        return share_results(p, &k, by_ring);
    }
    uint32_t room[c->ranks];
    const bool nests = by_ring || hki_order_is_nested(c);
    if (c->op != HKI_ALL_REDUCE) make_room(p, &k, room);
    hki_hosts_sum(p, &k, nests);
    if (!nests && !k.layout && k.n < c->ranks) hki_plan_end_round(p); /* these are no real hosts */
    (by_ring ? reduce_by_ring : reduce_directly)(p, &k);
    if (c->op != HKI_ALL_REDUCE) return;
    /* Only now: told in the owner's turn, a part would stand in its lanes before those that are
     * still to be reduced. */
    share_results(p, &k, by_ring);
    hki_plan_lend_safe(p); /* an agent sends a block after reducing it */
}
