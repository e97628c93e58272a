/* SPDX-License-Identifier: Apache-2.0 */
#include "algo/sites.h"

#define MIN_PART_BYTES 16384
#define MAX_EXCHANGE_BYTES 32768 /* that a site sends to all others, to save a round */

typedef enum tree_level { SITES, HOSTS, RANKS, LEVELS } tree_level;

/* This rank's place in the tree of one block. On each level, position 0 is nearest to the owner. */
typedef struct block_tree {
    uint32_t owner;
    uint32_t rail; /* selects the agents of the other sites and hosts */
    uint32_t position[LEVELS];
    hki_slice sum;  /* so far */
    hki_slice kept; /* the first of the messages that wait in TEMP */
} block_tree;

typedef struct forest {
    hki_plan *plan;
    const hki_call *call;
    const hki_layout *hosts, *sites; /* NULL: each member is a group of its own */
    hki_tree_shape shape;
    uint32_t site, host;
    uint32_t size[LEVELS], index[LEVELS]; /* of this rank's group on a level, and its place there */
    uint32_t blocks;
    block_tree *tree;
} forest;

const hki_layout *hki_sites_of(const hki_call *c)
{
    const hki_layout *l = c->layout;
    return l && (l->declares_sites || !hki_call_depends_on_order(c)) ? l->sites : NULL;
}

/* ---- Groups: the ranks of a host, or the hosts of a site */

static uint32_t group_of(const hki_layout *l, uint32_t x) { return l ? l->host[x] : x; }

static uint32_t size_of(const hki_layout *l, uint32_t group)
{
    return l ? l->first[group + 1] - l->first[group] : 1;
}

/* The index wraps around. */
static uint32_t member_of(const hki_layout *l, uint32_t group, uint32_t index)
{
    return l ? hki_layout_member(l, group, index) : group;
}

static uint32_t index_of(const hki_layout *l, uint32_t x) { return l ? hki_layout_index(l, x) : 0; }

static uint32_t count_sites(const hki_call *c, const hki_layout *sites)
{
    return sites ? sites->hosts : c->layout ? c->layout->hosts : c->ranks;
}

uint32_t hki_sites_chain(const hki_call *c, uint32_t hosts, uint32_t first, uint32_t position)
{
    const hki_layout *sites = hki_sites_of(c);
    position %= hosts;
    if (!sites) return (first + position) % hosts;
    const uint32_t home = sites->host[first];
    if (position < size_of(sites, home))
        return member_of(sites, home, index_of(sites, first) + position);
    return sites->member[(sites->first[home] + position) % hosts];
}

/* ---- Trees */

static uint32_t site_of(const forest *f, uint32_t rank)
{
    return group_of(f->sites, group_of(f->hosts, rank));
}

static uint32_t agent_of_host(const forest *f, const block_tree *t, uint32_t host)
{
    if (host == group_of(f->hosts, t->owner)) return t->owner;
    return member_of(f->hosts, host, t->rail / size_of(f->sites, group_of(f->sites, host)));
}

static uint32_t agent_of_site(const forest *f, const block_tree *t, uint32_t site)
{
    if (site == site_of(f, t->owner)) return t->owner;
    return agent_of_host(f, t, member_of(f->sites, site, t->rail));
}

/* Returns the rank at a position of this rank's group on that level. */
static uint32_t rank_at(const forest *f, const block_tree *t, tree_level level, uint32_t position)
{
    const uint32_t n = f->size[level],
                   index = (f->index[level] + n - t->position[level] + position) % n;
    if (level == SITES) return agent_of_site(f, t, index);
    if (level == HOSTS) return agent_of_host(f, t, member_of(f->sites, f->site, index));
    return member_of(f->hosts, f->host, index);
}

static bool is_agent(const block_tree *t, tree_level level)
{
    return level == RANKS || (!t->position[RANKS] && (level == HOSTS || !t->position[HOSTS]));
}

static forest forest_of(hki_plan *p, const hki_call *c, const hki_layout *sites,
                        hki_tree_shape shape, block_tree *tree, uint32_t blocks)
{
    forest f = {p, c, c->layout, sites, shape, .blocks = blocks, .tree = tree};
    f.host = group_of(f.hosts, c->rank);
    f.site = group_of(sites, f.host);
    f.size[SITES] = count_sites(c, sites);
    f.size[HOSTS] = size_of(sites, f.site);
    f.size[RANKS] = size_of(f.hosts, f.host);
    f.index[SITES] = f.site;
    f.index[HOSTS] = index_of(sites, f.host);
    f.index[RANKS] = index_of(f.hosts, c->rank);
    return f;
}

/* Completes the trees, whose owners are set. The blocks of one site get consecutive rails. */
static void place_in_trees(forest *f)
{
    uint32_t next_rail[f->size[SITES]];
    for (uint32_t site = 0; site < f->size[SITES]; site++)
        next_rail[site] = site;
    for (block_tree *t = f->tree; t < f->tree + f->blocks; t++) {
        t->rail = next_rail[site_of(f, t->owner)]++;
        const uint32_t first[LEVELS] = {
            site_of(f, t->owner),
            index_of(f->sites, group_of(f->hosts, agent_of_site(f, t, f->site))),
            index_of(f->hosts, agent_of_host(f, t, f->host))};
        for (tree_level level = SITES; level < LEVELS; level++)
            t->position[level] = (f->index[level] + f->size[level] - first[level]) % f->size[level];
    }
}

/* ---- Rounds. In round i of a chain, position i is connected to i + 1. */

static bool is_chain(const forest *f, tree_level level)
{
    return f->shape == HKI_CHAIN && level != RANKS;
}

static uint32_t rounds_of(const forest *f, tree_level level)
{
    return is_chain(f, level) ? f->size[level] - 1 : f->size[level] > 1;
}

static bool is_child(const forest *f, const block_tree *t, tree_level level, uint32_t round)
{
    const uint32_t position = t->position[level];
    return is_agent(t, level) && (is_chain(f, level) ? position == round + 1 : position > 0);
}

/* Lists this rank's children in that round, and returns how many it has. */
static uint32_t list_children(const forest *f, const block_tree *t, tree_level level,
                              uint32_t round, uint32_t *children)
{
    if (!is_agent(t, level) || t->position[level] != round) return 0;
    const uint32_t n = is_chain(f, level) ? 1 : f->size[level] - 1;
    for (uint32_t i = 0; i < n; i++)
        children[i] = rank_at(f, t, level, round + 1 + i);
    return n;
}

/* The next chunk is summed within the sites while this one crosses the uplinks. */
static void end_round(const forest *f)
{
    (f->sites ? hki_plan_end_stage : hki_plan_end_round)(f->plan);
}

static hki_slice room_for_sum(const forest *f, uint32_t b)
{
    const hki_call *c = f->call;
    const block_tree *t = &f->tree[b];
    if (t->sum.buf != HKI_IN) return t->sum;
    if (c->op != HKI_ALL_REDUCE && t->owner != c->rank) return hki_plan_temp(f->plan, t->sum);
    return hki_blocks_of(HKI_OUT, hki_ops[c->op].out.is == HKI_BLOCK ? 0 : b, 1);
}

/* In turn i of a star, each member sends to the i-th one before it, so that none has two senders.
 * The messages are kept in TEMP. Returns how many each reduction has there. */
static uint32_t keep_messages(const forest *f, tree_level level)
{
    if (is_chain(f, level) || f->blocks == 1 || f->size[level] < 3) return 0;
    const uint32_t turns = f->size[level] - 1;
    for (block_tree *t = f->tree; t < f->tree + f->blocks; t++)
        for (uint32_t i = 0; i < turns && is_agent(t, level) && !t->position[level]; i++) {
            const hki_slice at = hki_plan_temp(f->plan, t->sum);
            if (!i) t->kept = at;
        }
    for (uint32_t turn = 1; turn <= turns; turn++) {
        for (const block_tree *t = f->tree; t < f->tree + f->blocks; t++)
            if (is_agent(t, level) && t->position[level] == turn)
                hki_plan_send(f->plan, rank_at(f, t, level, 0), t->sum);
        for (const block_tree *t = f->tree; t < f->tree + f->blocks; t++)
            if (is_agent(t, level) && !t->position[level])
                hki_plan_recv(f->plan, rank_at(f, t, level, turn), hki_sub(t->kept, turn - 1, 1));
    }
    return turns;
}

/* All ranks take the blocks in the same order. So reductions that read messages in their slots
 * cannot wait in a circle, however few slots there are. */
static void reduce_level(const forest *f, tree_level level)
{
    uint32_t children[f->size[level]];
    hki_slice src[f->size[level]];
    const uint32_t kept = keep_messages(f, level);
    for (uint32_t round = rounds_of(f, level); round-- > 0;) {
        for (uint32_t b = 0; b < f->blocks; b++) {
            block_tree *t = &f->tree[b];
            if (is_child(f, t, level, round) && t->position[level] > kept)
                hki_plan_send(f->plan, rank_at(f, t, level, round), t->sum);
            const uint32_t n = list_children(f, t, level, round, children);
            if (!n) continue;
            src[0] = t->sum;
            for (uint32_t i = 0; i < n; i++)
                src[i + 1] = i < kept ? hki_sub(t->kept, i, 1) : hki_from(children[i]);
            t->sum = room_for_sum(f, b);
            hki_plan_reduce(f->plan, t->sum, src, n + 1);
        }
        if (level == SITES) end_round(f);
    }
}

static void broadcast_level(const forest *f, tree_level level)
{
    uint32_t children[f->size[level]];
    for (uint32_t round = 0; round < rounds_of(f, level); round++) {
        for (uint32_t b = 0; b < f->blocks; b++)
            hki_plan_multicast(f->plan, children,
                               list_children(f, &f->tree[b], level, round, children),
                               hki_blocks_of(HKI_OUT, b, 1));
        for (uint32_t b = 0; b < f->blocks; b++)
            if (is_child(f, &f->tree[b], level, round))
                hki_plan_recv(f->plan, rank_at(f, &f->tree[b], level, round),
                              hki_blocks_of(HKI_OUT, b, 1));
        if (level == SITES) end_round(f);
    }
}

/* Every site gets all sums and reduces them alike, which takes one round instead of two. */
static void exchange_sums(const forest *f)
{
    uint32_t others[f->size[SITES]];
    hki_slice src[f->size[SITES]];
    for (uint32_t b = 0; f->size[SITES] > 1 && b < f->blocks; b++) {
        const block_tree *t = &f->tree[b];
        if (!is_agent(t, SITES)) continue;
        for (uint32_t i = 1; i < f->size[SITES]; i++)
            others[i - 1] = rank_at(f, t, SITES, t->position[SITES] + i);
        hki_plan_multicast(f->plan, others, f->size[SITES] - 1, t->sum);
        for (uint32_t i = 0; i < f->size[SITES]; i++)
            src[i] = i == t->position[SITES] ? t->sum : hki_from(rank_at(f, t, SITES, i));
        hki_plan_reduce(f->plan, room_for_sum(f, b), src, f->size[SITES]);
    }
    end_round(f);
}

/* Sends a token up the tree, and down again. */
static void barrier(const forest *f, tree_level level)
{
    const block_tree *t = f->tree;
    if (t->position[level]) {
        hki_plan_post(f->plan, 0, rank_at(f, t, level, 0));
        return hki_plan_await(f->plan, 0, rank_at(f, t, level, 0));
    }
    for (uint32_t i = 1; i < f->size[level]; i++)
        hki_plan_await(f->plan, 0, rank_at(f, t, level, i));
    if (level != SITES) barrier(f, level - 1);
    for (uint32_t i = 1; i < f->size[level]; i++)
        hki_plan_post(f->plan, 0, rank_at(f, t, level, i));
}

/* ---- Operations */

uint32_t hki_sites_parts(const hki_call *c)
{
    if (c->op != HKI_ALL_REDUCE) return hki_op_rooted(c->op) ? 1 : 0;
    const hki_layout *sites = hki_sites_of(c);
    const size_t n = count_sites(c, sites), bytes = c->count * hki_dtype_size(c->dtype);
    if (bytes * (n - 1) <= MAX_EXCHANGE_BYTES) return 1;
    const size_t most = (size_t)(sites ? sites->most : 1) * (c->layout ? c->layout->most : 1),
                 rails = hki_min(hki_min(most, 2 * (size_t)c->ranks / n),
                                 bytes / n / MIN_PART_BYTES);
    return (uint32_t)(hki_max(rails, 1) * n);
}

/* All sites own equal shares of a vector, because each has one uplink. */
static uint32_t owner_of(const forest *f, uint32_t b)
{
    const hki_call *c = f->call;
    if (hki_op_rooted(c->op)) return c->root;
    if (c->op != HKI_ALL_REDUCE && c->op != HKI_BARRIER) return b;
    const uint32_t site = b % f->size[SITES], rail = b / f->size[SITES] + site;
    return member_of(f->hosts, member_of(f->sites, site, rail), rail / size_of(f->sites, site));
}

static void all_reduce(const forest *f)
{
    /* An exchange sends no more between two sites. With a codec, each would round the other's sum
     * but not its own. */
    const bool exchanges = !f->call->codec && (f->size[SITES] == 2 || f->blocks == 1);
    reduce_level(f, RANKS);
    reduce_level(f, HOSTS);
    if (exchanges) {
        exchange_sums(f);
    } else {
        hki_plan_lend_safe(f->plan); /* a result needs every contribution */
        reduce_level(f, SITES);
        broadcast_level(f, SITES);
    }
    broadcast_level(f, HOSTS);
    broadcast_level(f, RANKS);
}

static void build_trees(forest *f)
{
    for (uint32_t b = 0; b < f->blocks; b++)
        f->tree[b] = (block_tree){.owner = owner_of(f, b), .sum = hki_blocks_of(HKI_IN, b, 1)};
    place_in_trees(f);
}

void hki_sites_owners(const hki_call *c, uint32_t blocks, hki_block_owner *owners)
{
    block_tree tree[blocks];
    forest f = forest_of(NULL, c, hki_sites_of(c), HKI_STAR, tree, blocks);
    build_trees(&f);
    for (uint32_t b = 0; b < blocks; b++)
        owners[b] = (hki_block_owner){tree[b].owner, tree[b].rail};
}

void hki_sites_emit(hki_plan *p, const hki_call *c, hki_tree_shape shape)
{
    const uint32_t blocks = c->op == HKI_BARRIER || hki_op_rooted(c->op)
                                ? 1
                                : (uint32_t)hki_max(hki_in_blocks(c), hki_out_blocks(c));
    block_tree tree[blocks];
    forest f = forest_of(p, c, hki_sites_of(c), shape, tree, blocks);
    build_trees(&f);
    if (c->op == HKI_BARRIER) return barrier(&f, RANKS);
    if (c->op == HKI_ALL_REDUCE) return all_reduce(&f);
    if (!hki_op_reduces(c->op) && hki_has_in(c))
        hki_plan_copy(p, hki_blocks_of(HKI_OUT, blocks > 1 ? c->rank : 0, 1), hki_in(c));
    for (tree_level i = SITES; i < LEVELS; i++)
        hki_op_reduces(c->op) ? reduce_level(&f, RANKS - i) : broadcast_level(&f, i);
}

void hki_sites_gather(hki_plan *p, const hki_call *c, const uint32_t *owner, hki_tree_shape shape)
{
    block_tree tree[hki_out_blocks(c)];
    forest f = forest_of(p, c, c->layout->sites, shape, tree, hki_out_blocks(c));
    for (uint32_t b = 0; b < f.blocks; b++)
        tree[b] = (block_tree){.owner = owner[b]};
    place_in_trees(&f);
    for (tree_level level = SITES; level < LEVELS; level++)
        broadcast_level(&f, level);
}
