/* SPDX-License-Identifier: Apache-2.0
 * Finds the holders and the operands of the sums that hosts.c and sites.c plan. */
#include "algo/sum_tree.h"

#include "algo/hosts.h"
#include "algo/sites.h"

hki_sum_tree hki_sum_tree_of(const hki_algo *a, const hki_plan *p)
{
    const hki_call *c = &p->call;
    hki_sum_tree t = {.call = c, .starts_at_holder = a->traits & HKI_BY_SITE};
    if (a->traits & HKI_BY_HOST && hki_layout_hierarchical(c->layout)) t.level[t.top++] = c->layout;
    if (a->traits & HKI_BY_SITE && hki_layout_hierarchical(hki_sites_of(c)))
        t.level[t.top++] = hki_sites_of(c);
    t.top++;
    return t;
}

void hki_sum_tree_owners(const hki_algo *a, const hki_plan *p, hki_block_owner *owners)
{
    const uint32_t blocks = p->blocks[HKI_IN].n;
    if (a->traits & HKI_BY_SITE) return hki_sites_owners(&p->call, blocks, owners);
    if (a->traits & HKI_BY_HOST) return hki_hosts_owners(&p->call, owners);
    for (uint32_t b = 0; b < blocks; b++)
        owners[b] = (hki_block_owner){.rank = b};
}

uint32_t hki_sum_tree_groups(const hki_sum_tree *t, uint32_t level)
{
    return level == t->top ? 1 : level ? t->level[level - 1]->hosts : t->call->ranks;
}

uint32_t hki_sum_tree_group(const hki_sum_tree *t, uint32_t level, uint32_t rank)
{
    if (level == t->top) return 0;
    return level ? t->level[level - 1]->host[hki_sum_tree_group(t, level - 1, rank)] : rank;
}

uint32_t hki_sum_tree_children(const hki_sum_tree *t, uint32_t level, uint32_t group)
{
    const hki_layout *l = t->level[level - 1];
    return l ? l->first[group + 1] - l->first[group] : hki_sum_tree_groups(t, level - 1);
}

/* The rail's lowest digit selects a site's host, and the next one that host's rank. */
uint32_t hki_sum_tree_holder(const hki_sum_tree *t, hki_block_owner owner, uint32_t level,
                             uint32_t group)
{
    if (!level) return group;
    if (group == hki_sum_tree_group(t, level, owner.rank)) return owner.rank;
    const hki_layout *above = t->level[level];
    const uint32_t peers = above ? hki_sum_tree_children(t, level + 1, above->host[group]) : 1;
    return hki_sum_tree_holder(t, owner, level - 1,
                               hki_layout_member(t->level[level - 1], group, owner.rail / peers));
}

uint32_t hki_sum_tree_operand(const hki_sum_tree *t, hki_block_owner owner, uint32_t level,
                              uint32_t group, uint32_t i)
{
    const hki_layout *l = t->level[level - 1];
    if (t->starts_at_holder) {
        const uint32_t holder = hki_sum_tree_holder(t, owner, level, group);
        const uint32_t own = hki_sum_tree_group(t, level - 1, holder);
        i = (i + (l ? hki_layout_index(l, own) : own)) % hki_sum_tree_children(t, level, group);
    }
    return hki_sum_tree_holder(t, owner, level - 1, l ? hki_layout_member(l, group, i) : i);
}
