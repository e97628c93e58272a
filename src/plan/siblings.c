/* SPDX-License-Identifier: Apache-2.0 */
#include "plan/siblings.h"

#include <string.h>

/* What a layout has besides its hosts. */
enum { WITH_LEVELS = 1, WITH_SITES = 2 };
/* With more ranks, a sum that rounds once sends more between hosts than a ring. */
enum { ROUNDED_ONCE_RANKS = 4 };

typedef struct search {
    const hki_layout *job;
    uint32_t ranks;    /* of a group */
    uint32_t *members; /* of the group whose shifted copies are compared */
    uint32_t *ids;     /* scratch memory, for two entries per member */
    uint32_t *taken;   /* by rank of the job */
    bool has_failed;   /* for lack of memory */
} search;

static bool has_levels(const hki_layout *l)
{
    return hki_layout_nests(l, HKI_NUMA) || hki_layout_nests(l, HKI_L3);
}

/* Returns the layout of the members plus `shift` in `from`, without what cannot change a sum. */
static hki_layout *layout_of(search *s, const hki_layout *from, uint32_t shift, unsigned with)
{
    uint32_t *node = s->ids, *l3 = node + s->ranks;
    for (uint32_t i = 0; i < s->ranks; i++)
        s->ids[i] = from->host[s->members[i] + shift];
    hki_layout *l = hki_layout_new(s->ranks, s->ids);
    s->has_failed |= !l;
    if (!l) return NULL;
    for (uint32_t i = 0; i < s->ranks; i++) {
        node[i] = from->level[HKI_NUMA]->host[s->members[i] + shift];
        l3[i] = from->level[HKI_L3]->host[s->members[i] + shift];
    }
    if (with & WITH_LEVELS) hki_layout_set_locality(l, node, l3);
    hki_layout_set_locality(l, hki_layout_nests(l, HKI_NUMA) ? node : NULL,
                            hki_layout_nests(l, HKI_L3) ? l3 : NULL);
    if (!(with & WITH_SITES) || !from->declares_sites || !from->sites) return l;
    for (uint32_t h = 0; h < l->hosts; h++)
        s->ids[h] = from->sites->host[from->host[s->members[hki_layout_first_rank(l, h)] + shift]];
    hki_layout_set_sites(l, s->ids, true);
    l->declares_sites = l->sites != NULL;
    return l;
}

static bool take(search *s, uint32_t shift)
{
    for (uint32_t i = 0; i < s->ranks; i++) {
        const uint32_t rank = s->members[i] + shift;
        if (rank >= s->job->ranks || s->taken[rank]++) return false;
    }
    return true;
}

/* Returns whether shifted copies of the members partition the job, and all have this layout. */
static bool are_alike(search *s, const hki_layout *l, unsigned with)
{
    memset(s->taken, 0, s->job->ranks * sizeof *s->taken);
    bool alike = l && take(s, 0);
    for (uint32_t first = 0; alike && first < s->job->ranks; first++) {
        if (s->taken[first]) continue;
        const uint32_t shift = first - s->members[0]; /* wraps around for earlier groups */
        hki_layout *other = take(s, shift) ? layout_of(s, s->job, shift, with) : NULL;
        alike = hki_layout_same(l, other);
        hki_free(other);
    }
    return alike;
}

/* Returns what the layouts of the members' mesh dimension have in common. NULL: they form none, or
 * their hosts differ, or they have neither several hosts nor levels. */
static hki_layout *common_layout(search *s)
{
    for (uint32_t i = 1; i < s->ranks; i++)
        if (s->members[i] < s->members[i - 1]) return NULL;
    for (unsigned with = (WITH_LEVELS | WITH_SITES) + 1; with-- > 0;) {
        hki_layout *l = layout_of(s, s->job, 0, with);
        if (are_alike(s, l, with) && (l->hosts > 1 || has_levels(l))) return l;
        hki_free(l);
    }
    return NULL;
}

static hki_layout *mesh_layout(search *s, const uint32_t *members)
{
    const uint32_t groups = s->job->ranks / s->ranks;
    if (s->job->ranks % s->ranks) return NULL;
    memcpy(s->members, members, s->ranks * sizeof *members);
    hki_layout *l = common_layout(s);
    for (uint32_t stride = groups; !l && stride; stride--) {
        if (groups % stride) continue;
        for (uint32_t i = 0; i < s->ranks; i++)
            s->members[i] = i * stride;
        l = common_layout(s);
        if (!l || l->hosts > 1 || s->job->hosts == 1) continue;
        hki_free(l);
        l = NULL;
    }
    return l;
}

/* Returns whether groups of that size are likely to lie within hosts, as in tensor parallelism. */
static bool fills_hosts(const hki_layout *job, uint32_t ranks)
{
    for (uint32_t h = 1; job && h <= job->hosts; h++)
        if (job->first[h] % ranks) return false;
    return job && !(ranks & (ranks - 1));
}

static hki_layout *flat_layout(search *s)
{
    const bool is_local = s->job && s->job->hosts == 1;
    for (uint32_t i = 0; i < s->ranks; i++)
        s->ids[i] = is_local ? 0 : i;
    hki_layout *l = hki_layout_new(s->ranks, s->ids);
    s->has_failed |= !l;
    if (!l || is_local) return l;
    l->is_uneven = true;
    l->rounds_per_rank = s->ranks > ROUNDED_ONCE_RANKS && !fills_hosts(s->job, s->ranks) &&
                         !(s->job && s->job->hosts == s->job->ranks);
    return l;
}

/* The model's hosts that really share a site or a host become a detected site. That changes no bit,
 * but results then cross each link once. */
static void add_real_sites(search *s, hki_layout *model, const hki_layout *own)
{
    for (uint32_t h = 0; h < model->hosts; h++) {
        const uint32_t host = own->host[hki_layout_first_rank(model, h)];
        s->ids[h] = own->sites ? own->sites->host[host] : host;
    }
    hki_layout_set_sites(model, s->ids, false);
}

/* Returns whether any group of so many ranks has the same layout. */
static bool is_uniform(const hki_layout *job, uint32_t ranks)
{
    if (job->ranks == ranks) return true;
    if (job->hosts == 1) return !has_levels(job);
    return job->hosts == job->ranks && !(job->declares_sites && job->sites);
}

bool hki_siblings_model(const hki_layout *own, const hki_layout *job, const uint32_t *members,
                        hki_layout **model)
{
    const uint32_t ranks = own->ranks;
    *model = NULL;
    if (ranks <= 2 || (job && is_uniform(job, ranks))) return true;
    uint32_t *memory = hki_alloc((3 * (size_t)ranks + (job ? job->ranks : 0)) * sizeof *memory);
    if (!memory) return false;
    search s = {job, ranks, memory, memory + ranks, memory + 3 * (size_t)ranks, false};
    hki_layout *common = job ? mesh_layout(&s, members) : NULL;
    if (!common) common = flat_layout(&s);
    for (uint32_t i = 0; i < ranks; i++)
        s.members[i] = i;
    hki_layout *plain = layout_of(&s, own, 0, WITH_LEVELS | WITH_SITES);
    if (!s.has_failed && !hki_layout_same(plain, common)) *model = common;
    if (*model && !common->sites) add_real_sites(&s, common, own);
    if (!*model) hki_free(common);
    hki_free(plain);
    hki_free(memory);
    return !s.has_failed;
}
